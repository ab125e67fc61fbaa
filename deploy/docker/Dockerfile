# The image for those who can pull a base image: docker build -f deploy/docker/Dockerfile .
# Where there is no registry, deploy/docker/build.sh builds the same from local binaries.
FROM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -tags pebblegozstd -ldflags '-s -w' -o /out/bin/ ./cmd/kvnode ./cmd/kvorch ./cmd/kvctl && mkdir /out/data

FROM scratch
COPY --from=build /out/bin/ /bin/
COPY --from=build --chown=65532:65532 /out/data /data
USER 65532:65532
VOLUME /data
ENV KVNODE_DATA_DIR=/data KVORCH_DATA_DIR=/data
EXPOSE 7390 7391 7392 7393 7400 7401 7402 7404 7405
HEALTHCHECK --interval=5s --timeout=3s --start-period=10s --retries=3 CMD ["/bin/kvnode", "health"]
# Runs kvnode if the environment has its settings, else a node with its orchestrator for trials.
CMD ["/bin/kvctl", "dev", "container"]
