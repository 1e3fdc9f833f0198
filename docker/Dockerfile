# syntax=docker/dockerfile:1
# Multi-stage image: builds Dunlin from source, ships one static binary on an empty base.
#   docker build -f docker/Dockerfile -t dunlin .
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo xtask package static \
 && mkdir -p /out/usr/bin /out/var/lib/dunlin /out/etc/dunlin /out/tmp /out/var/tmp \
 && chmod 775 /out/var/lib/dunlin /out/tmp /out/var/tmp \
 && strip -o /out/usr/bin/dunlin target/*/release/dunlin \
 && ln -s dunlin /out/usr/bin/nodetool \
 && install -D -m 644 -t /out/usr/share/doc/dunlin LICENSE target/*/release/THIRD-PARTY-LICENSES.txt \
 && gzip -9n /out/usr/share/doc/dunlin/THIRD-PARTY-LICENSES.txt \
 && install -D -m 644 -t /out/etc/ssl/certs /etc/ssl/certs/ca-certificates.crt

FROM scratch
COPY --from=build --chown=65532:65532 /out/ /
USER 65532:65532
# A published port does not reach the container's loopback, so `local` opens its client ports. `server` ignores this.
ENV PATH=/usr/bin DUNLIN_LOCAL_DIR=/var/lib/dunlin DUNLIN_LOCAL_OPEN=true
VOLUME /var/lib/dunlin
EXPOSE 9040/tcp 9041/tcp 9042/tcp 7000/udp 11000-11030/udp 7199/tcp 9180/tcp
HEALTHCHECK --interval=2s --timeout=3s --start-period=10s CMD ["/usr/bin/nodetool", "ready"]
ENTRYPOINT ["/usr/bin/dunlin"]
CMD ["server", "--config", "/etc/dunlin/dunlin.toml"]
