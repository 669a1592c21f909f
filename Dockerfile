# The image of a node: docker build -t muster .
FROM rust:1-bookworm AS build
WORKDIR /source
COPY . .
RUN make build

FROM debian:bookworm-slim
RUN apt-get update \
  && apt-get install --yes --no-install-recommends ca-certificates libssl3 \
  && rm -rf /var/lib/apt/lists/*
COPY --from=build /source/target/release/muster /usr/local/bin/muster
# The web chat's library for OMEMO, with its licence (GPL-3.0). Without it the chat has no OMEMO.
COPY --from=build /source/target/share/muster /usr/local/share/muster
USER 10001:10001
ENTRYPOINT ["muster"]
CMD ["serve"]
