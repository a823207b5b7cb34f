"""Reads a report's HTML page, and checks that it neither runs nor loads anything."""

from html.parser import HTMLParser


class _Page(HTMLParser):
    def __init__(self):
        super().__init__()
        self.texts, self.charts = [], 0

    def handle_starttag(self, tag, attrs):
        assert tag not in ("script", "img", "link", "iframe", "a")
        assert not any(name.endswith(("src", "href")) or name.startswith("on") for name, _ in attrs)
        self.charts += tag == "svg"

    def handle_data(self, data):
        if data.strip():
            self.texts.append(data)


def read_page(text):
    page = _Page()
    page.feed(text)
    return page
