#!/bin/sh
# Runs the command of the same name on the bundled Python, wherever the bundle is unpacked.
self=$(readlink -f "$0")
python=${self%/bin/*}/python
# The bundled OpenSSL does not know where the distribution keeps its trusted certificates.
for roots in /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt /etc/ssl/ca-bundle.pem \
    /etc/ssl/cert.pem "$python/ssl/cacert.pem"; do
    if [ -z "${SSL_CERT_FILE:-}" ] && [ -r "$roots" ]; then export SSL_CERT_FILE="$roots"; fi
done
exec "$python/bin/python3" -I -B "$python/scripts/${self##*/}" "$@"
