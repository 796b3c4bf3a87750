# Builds the optimized image: docker build -t phalanx:dev .
# Without a registry, `cargo xtask dist image` builds the same image with the local toolchain.
FROM rust:1.100.1-bookworm AS build
# An option of `cargo xtask dist programs`. The Compose cluster uses `--debug`, for a quick build.
ARG BUILD_OPTION=--no-pgo
ENV CARGO_INCREMENTAL=0
WORKDIR /src
COPY . .
# Without `rm`, Docker's build cache would keep gigabytes that no later build can use.
RUN mkdir -p /out/data /out/shared && cp /etc/ssl/certs/ca-certificates.crt /out/ \
    && cargo xtask dist programs "$BUILD_OPTION" --output /out \
    && rm -r target

FROM scratch
COPY --from=build /out/gwnode /out/gwctl /out/LICENSE /out/THIRD-PARTY-LICENSES /
# The CA certificates that the node trusts for targets, identity providers and Let's Encrypt.
COPY --from=build /out/ca-certificates.crt /etc/ssl/certs/
# New volumes inherit the owner of these directories.
COPY --from=build --chown=65532:65532 /out/data /data
COPY --from=build --chown=65532:65532 /out/shared /shared
USER 65532:65532
ENV PHALANX_DATA=/data
VOLUME ["/data"]
EXPOSE 8080 7000/tcp 7000/udp 9000
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=2s --timeout=10s --start-period=20s CMD ["/gwnode", "health"]
ENTRYPOINT ["/gwnode"]
CMD ["run"]
