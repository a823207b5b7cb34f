# The build context is the output of deploy/build.sh, with one version in it:
#   deploy/build.sh --format tar && docker build -f deploy/docker/Dockerfile -t localhost/esnode:0.14.0 dist
ARG BASE=docker.io/library/debian:bookworm-slim
FROM ${BASE}

RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates ipmitool \
    && rm -rf /var/lib/apt/lists/*

ARG TARGETARCH
ADD esnode-*-linux-${TARGETARCH}.tar.gz /usr/lib/
RUN if [ "$(find /usr/lib/esnode -name 'esnode-*.dist-info' | wc -l)" != 1 ]; then \
        echo "the build context must hold exactly one version of esnode" >&2; exit 1; \
    fi \
    && ln -s /usr/lib/esnode/bin/* /usr/local/bin/ \
    && install -d -o 65534 -g 65534 /var/lib/esnode

LABEL org.opencontainers.image.title=esnode org.opencontainers.image.licenses=Apache-2.0
ENV ESNODE_STATE_DIR=/var/lib/esnode XDG_DATA_HOME=/var/lib
# Enough for telemetry. Writing power limits needs --user 0 --privileged.
USER 65534:65534
EXPOSE 9100 7947 7947/udp
ENTRYPOINT ["esnode"]
CMD ["agent"]
