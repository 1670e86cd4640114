# One node of a program. From the root of its Cargo workspace, which has this file and deploy/package:
#   docker build --file deploy/Dockerfile --tag corduroy .                                   the log alone
#   docker build --file deploy/Dockerfile --build-arg PACKAGE=counter --tag counter .        any other program

# `node`, or `node-with-shell` for a container that starts with a script.
ARG BASE=node

# What the program needs of a system: the C library, and the public authorities for webhooks. There is no shell.
# The library is that of the newest Debian, so that it also runs a program that was built on another current system.
FROM debian:trixie-slim AS system
RUN apt-get update && apt-get install --yes --no-install-recommends busybox-static ca-certificates \
    && mkdir /system && cp --parents --dereference /lib*/ld-linux*.so.* /lib/*-linux-gnu/libc.so.6 /lib/*-linux-gnu/libm.so.6 \
        /lib/*-linux-gnu/libgcc_s.so.1 /etc/nsswitch.conf /etc/ssl/certs/ca-certificates.crt /system \
    && install --directory --mode=700 --owner=10001 --group=10001 /volumes/etc/corduroy /volumes/var/lib/corduroy \
    && install --directory --mode=1777 /system/tmp

FROM scratch AS node
COPY --from=system /system /
# A volume that is mounted at one of these for the first time belongs to the owner of the folder.
COPY --from=system --chown=10001:10001 /volumes/etc/corduroy /etc/corduroy
COPY --from=system --chown=10001:10001 /volumes/var/lib/corduroy /var/lib/corduroy
USER 10001:10001
ENV CORDUROY_CLUSTER_KEY=/etc/corduroy/cluster.key CORDUROY_DATA=/var/lib/corduroy
VOLUME /var/lib/corduroy
# gRPC, other nodes, operators, HTTPS, and Kafka once CORDUROY_LISTEN_KAFKA opens it.
EXPOSE 7000 7100 7200 8000 9092
# Only this node counts. If a lost majority made it unhealthy, a tool that restarts such containers would stop the survivors.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["/usr/local/bin/corduroy", "status", "--live", "127.0.0.1:8000"]
ENTRYPOINT ["/usr/local/bin/corduroy"]
CMD ["node"]

FROM node AS node-with-shell
COPY --from=system /bin/busybox /bin/sh

# With a program that has been built: docker build --file deploy/Dockerfile --target built DIRECTORY_OF_THE_PROGRAM
FROM $BASE AS built
COPY corduroy /usr/local/bin/corduroy

# The oldest Debian that is supported. A program needs the C library that it was built with, or a newer one.
FROM rust:1.100-bookworm AS build
ARG PACKAGE=corduroy
WORKDIR /src
COPY . .
# What cargo has fetched and built stays in the builder's cache, and not in a layer: so the binary is copied out of it.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    deploy/package "$PACKAGE" /package

# Only the program, for machines without containers: docker build --file deploy/Dockerfile --target program --output DIRECTORY .
FROM scratch AS program
COPY --from=build /package /

FROM $BASE
COPY --from=build /package/corduroy /usr/local/bin/corduroy
