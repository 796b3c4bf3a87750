# With a registry at hand: docker build -t phalanx:dev .
# Without one: `cargo xtask dist image` makes the same image from binaries built on this machine.
FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
RUN mkdir -p /out/data /out/shared && cp /etc/ssl/certs/ca-certificates.crt /out/ \
    && cargo xtask dist programs --no-pgo --output /out

FROM scratch
COPY --from=build /out/gwnode /out/gwctl /out/LICENSE /out/THIRD-PARTY-LICENSES /
# The authorities that the node trusts for targets, identity providers and Let's Encrypt.
COPY --from=build /out/ca-certificates.crt /etc/ssl/certs/
# New volumes inherit the owner of these folders.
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
