# An image with one of GOAT's programs, installed from its Debian package.
#
#     deploy/deb/build
#     docker build -f deploy/docker/Dockerfile --build-arg PACKAGE=goat-manager -t goat-manager target/deb
#
# The build context (target/deb) must contain packages of only one version. BASE must be the Debian release on which the packages were
# built, or a newer one. To create a base image without a registry:
#     debootstrap --variant=minbase bookworm ROOT && tar -C ROOT -c . | docker import - my-debian
#
# A manager stores all data in /var/lib/goat/manager. This must be a volume that belongs to the user goat, as a new volume does:
#     docker run --rm -v goat:/var/lib/goat/manager goat-manager init --data-dir /var/lib/goat/manager --name a --advertise 10.0.0.1:7700
#     docker run -d -v goat:/var/lib/goat/manager -p 7700:7700 goat-manager run --data-dir /var/lib/goat/manager --listen 0.0.0.0:7700
# The arguments after the image are passed to the program; the default is `run` with the package's config file in /etc/goat.
# Give a leader time to transfer its leadership: docker stop -t 20.
#
# The watchdog of a worker in a container ends with that container, so it cannot kill leased tasks afterwards. If you need leases
# (on-disconnect stop, stop-if-isolated), install the worker from its package instead.
# Networks need the package too. The daemon mounts secrets from the machine's /dev/shm.
#     docker run -d --net host --pid host -v goat-worker:/var/lib/goat/worker -v /dev/shm:/dev/shm \
#         -v /var/run/docker.sock:/var/run/docker.sock goat-worker
ARG BASE=debian:bookworm-slim
FROM ${BASE}
ARG PACKAGE=goat-manager
COPY *.deb /packages/
RUN apt-get update -q && apt-get install -y -q --no-install-recommends /packages/${PACKAGE}_*.deb \
    && rm -rf /packages /var/lib/apt/lists/*
# Gives the program and its config file names that do not depend on PACKAGE. The manager runs as the user goat, as in its unit; the worker
# runs as root to access Docker.
RUN ln -s /usr/bin/${PACKAGE} /usr/local/bin/goat-program && ln -s /etc/goat/${PACKAGE#goat-}.toml /etc/goat/program.toml \
    && printf '#!/bin/sh\nset -e\n[ "$(id -u)" -ne 0 ] || [ %s = goat-worker ] || exec setpriv --reuid goat --regid goat --init-groups "$0" "$@"\nexec goat-program "$@"\n' "${PACKAGE}" \
        >/usr/local/bin/goat-start && chmod 755 /usr/local/bin/goat-start
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/goat-start"]
CMD ["run", "--config", "/etc/goat/program.toml"]
