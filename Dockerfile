# The command `dchan`, as an image: docker build -t dchan .
FROM rust:1.100-bookworm AS build
COPY . /src
RUN cargo install --locked --path /src/dchan/cli --root /out

FROM debian:bookworm-slim
# An outbox with `sslmode=verify-full` trusts these authorities. Debian keeps no old versions, so none is pinned.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*
COPY --from=build /out/bin/dchan /usr/local/bin/
# dchan can run as PID 1: it forwards signals and reaps orphans itself.
ENTRYPOINT ["dchan"]
