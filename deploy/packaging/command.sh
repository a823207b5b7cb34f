#!/bin/sh
# Not a link: under SELinux, a service that starts from /usr/lib stays in init_t, and can open no GPU.
self=$(readlink -f "$0")
exec "${self%/bin/*}/lib/esnode/bin/${self##*/}" "$@"
