# The image for those who can pull a base image: docker build -f deploy/docker/Dockerfile .
# Where there is no registry, deploy/docker/build.sh builds the same from local binaries.
# With buildx, --platform linux/amd64,linux/arm64 builds both; --build-arg VERSION and REVISION fill the labels.
FROM --platform=$BUILDPLATFORM golang:1.26 AS build
ARG TARGETARCH
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 GOARCH=$TARGETARCH go build -trimpath -tags pebblegozstd -ldflags '-s -w' -o /out/bin/ ./cmd/kvnode ./cmd/kvorch ./cmd/kvctl && mkdir /out/data
RUN go run ./deploy/docker/modules /out/bin/* > /out/modules.cdx.json

FROM scratch
COPY --from=build /out/bin/ /bin/
COPY --from=build /out/modules.cdx.json /usr/share/kvasir/
COPY --from=build --chown=65532:65532 /out/data /data
ARG VERSION
ARG REVISION
LABEL org.opencontainers.image.title="Kvasir" \
      org.opencontainers.image.description="A distributed key-value store" \
      org.opencontainers.image.source="https://github.com/kvasirdb/kvasir" \
      org.opencontainers.image.licenses="NOASSERTION" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$REVISION"
USER 65532:65532
VOLUME /data
ENV KVNODE_DATA_DIR=/data KVORCH_DATA_DIR=/data
EXPOSE 7390 7391 7392 7393 7400 7401 7402 7403 7404 7405 7406 7407
HEALTHCHECK --interval=5s --timeout=3s --start-period=10s --retries=3 CMD ["/bin/kvnode", "health"]
# Runs kvnode if the environment has its settings, else a node with its orchestrator for trials.
# That node has no TLS, so it serves published ports only with -e KVNODE_INSECURE=on.
CMD ["/bin/kvctl", "dev", "container"]
