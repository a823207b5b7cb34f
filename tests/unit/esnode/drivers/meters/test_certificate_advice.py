"""If a meter's TLS certificate is refused, the advice in the error fits the reason."""

import ssl

import pytest

from esnode.drivers.meters.base import connection_error


@pytest.mark.parametrize(
    ("code", "message", "advice"),
    [(10, "certificate has expired", "renew it"), (18, "self-signed certificate", "ca_cert_path")],
)
def test_advice_fits_the_cause(code, message, advice):
    error = ssl.SSLCertVerificationError()
    error.verify_code, error.verify_message = code, message

    text = str(connection_error(error))

    assert advice in text
    assert ("ca_cert_path" in text) == (advice == "ca_cert_path")
