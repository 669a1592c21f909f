# The image of a node. `docker build -t muster .` builds it from the sources.
# `make image` uses the same file, but replaces the stage `root` by a directory with a program that is already built.
FROM docker.io/library/rust:1.95.0-bookworm@sha256:6258907abe69656e41cd992e0b705cdcfabcbbe3db374f92ed2d47121282d4a1 AS build
# This compiler replaces that of the base image.
ENV RUSTUP_TOOLCHAIN=1.100.1
RUN rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
WORKDIR /source
COPY . .
# The image gets its libraries from this stage, so they need their security updates.
RUN apt-get update && apt-get upgrade --yes && make image-root

FROM scratch AS root
COPY --from=build /source/target/image/root/ /

FROM scratch
COPY --from=root / /
# These directories belong to the user. A new volume gets the same owner.
COPY --from=root --chown=10001:10001 /var/empty /etc/muster
COPY --from=root --chown=10001:10001 /var/empty /var/lib/muster
LABEL org.opencontainers.image.title="Muster" \
  org.opencontainers.image.description="An XMPP server in which many nodes act as one domain"
ENV PATH=/usr/local/bin
# An import needs temporary files, and the image has no /var/tmp.
ENV TMPDIR=/var/lib/muster
USER 10001:10001
EXPOSE 5222 5223 5269 5443 8443
ENTRYPOINT ["/usr/local/bin/muster"]
CMD ["serve"]
