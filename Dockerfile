# syntax=docker/dockerfile:1
# Image of one Atoll node: docker build -t atoll . && docker run … atoll serve --config /etc/atoll/node.toml
# The image contains no configuration: mount a file, or set variables such as ATOLL_NODE__NAME. deploy/compose.yaml
# runs three nodes.

FROM rust:1.100.1-bookworm AS build
WORKDIR /src
COPY . .
# Use the toolchain of the image. It is the version of rust-toolchain.toml, without components that only tests need.
ENV RUSTUP_TOOLCHAIN=1.100.1
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --release --locked --bin atoll --features kafka-tls && \
    install -D --strip target/release/atoll /out/atoll

FROM debian:bookworm-slim
# ca-certificates for TLS to object stores, libssl3 for TLS to Kafka brokers.
# hadolint ignore=DL3008
RUN apt-get update && \
    apt-get install -y --no-install-recommends ca-certificates libssl3 && \
    rm -rf /var/lib/apt/lists/* && \
    useradd --system --uid 10001 --home-dir /var/lib/atoll --create-home --shell /usr/sbin/nologin atoll && \
    chmod 0750 /var/lib/atoll
COPY --from=build /out/atoll /usr/local/bin/atoll
USER 10001
VOLUME /var/lib/atoll
# gRPC, HTTP, peers, region links (QUIC), gossip
EXPOSE 6570 6571 6572 6573/udp 6574/udp
# On SIGTERM the node first waits until the region can do without it: use docker stop --time 75.
STOPSIGNAL SIGTERM
# The container is healthy when the node accepts requests. A node that has not joined a cluster is unhealthy, and
# the output of the check says why. The check reads the node's own settings, so it also works with [tls].
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s --retries=3 \
    CMD ["atoll", "health", "--config", "/etc/atoll/node.toml"]
ENTRYPOINT ["atoll"]
CMD ["serve", "--config", "/etc/atoll/node.toml"]
