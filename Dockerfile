# One image with all programs of a peer; the command selects which one runs. To build without Docker Hub, replace the
# base images:
#   docker build --build-arg BUILD_IMAGE=… --build-arg RUNTIME_IMAGE=… .
# The build image needs Rust, a C compiler and make.
ARG BUILD_IMAGE=rust:1.100-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
# tests/compose.sh uses this label to remove leftover build stages.
LABEL pinfold.stage=build
# PROFILE is a Cargo profile: "release", or "dev" for a quick build. CARGO_FLAGS are further flags, such as --offline.
ARG PROFILE=release
ARG CARGO_FLAGS=
WORKDIR /src
COPY . .
RUN cargo build --locked --workspace --exclude 'pinfold-test*' --exclude pinfold-bench --bins \
      --profile ${PROFILE} ${CARGO_FLAGS} \
 && mkdir /programs \
 && if [ "${PROFILE}" = dev ]; then from=target/debug; else from=target/${PROFILE}; fi \
 && for program in consensus-svc monitor-svc ipfs-connector api-gateway ctl; do \
      cp ${from}/${program} /programs/ && strip /programs/${program} || exit 1; \
    done

FROM ${RUNTIME_IMAGE}
COPY --from=build /programs/ /usr/local/bin/
# /data is the folder of this peer. /peers and /shared are mount points for the init container of docker-compose.yml.
RUN useradd --uid 1000 --create-home pinfold \
 && mkdir -p /data /peers/0 /peers/1 /peers/2 /shared \
 && chown -R pinfold /data /peers /shared
USER pinfold
ENV IPFS_CLUSTER_PATH=/data
VOLUME /data
EXPOSE 4001 8080 9094 9095 9096 9097 9098 9099
STOPSIGNAL SIGTERM
# Runs a whole peer: ctl supervises its four services. The configuration comes from environment variables, so an empty
# volume is enough. docker-compose.yml runs each service in its own container instead.
# PINFOLD_NEW_PEER and PINFOLD_NEW_CLUSTER are options for the first start. An invited peer ignores the second, and
# takes the number of copies from its cluster.
CMD ["sh", "-c", "[ -z \"$PINFOLD_INVITATION\" ] || PINFOLD_NEW_CLUSTER=; \
ctl init --if-missing $PINFOLD_NEW_PEER $PINFOLD_NEW_CLUSTER && exec ctl daemon"]
