# Image of a Synod replica. Build from the root of a checkout:
#
#     docker build -f deploy/Dockerfile -t synod:local .
#
# To build without a package index, put wheels of all dependencies and of the build backend into deploy/wheels
# first, with the Python of the image: `pip wheel --wheel-dir deploy/wheels ".[etcd,load]" hatchling && rm
# deploy/wheels/synod-*`. If that directory is in the build context, no index is used. BASE is any image with Python
# 3.11 or later and pip.
ARG BASE=python:3.11-slim-bookworm

FROM ${BASE} AS build
WORKDIR /source
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
COPY pyproject.toml README.md LICENSE ./
COPY protos protos
COPY synod synod
COPY replica replica
COPY deploy deploy
COPY bench bench
RUN python3 -m venv --without-pip /opt/synod \
    && if [ -d deploy/wheels ]; then \
           mv deploy/wheels /wheels && export PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels; \
       fi \
    && python3 -m pip --python /opt/synod/bin/python install ".[etcd,load]"

FROM ${BASE}
# `tc` and `ip` shape and partition the network. The Docker driver runs them; the replica does not.
RUN command -v tc >/dev/null \
    || (apt-get update && apt-get install -y --no-install-recommends iproute2 && rm -rf /var/lib/apt/lists/*)
RUN groupadd --system --gid 10001 synod \
    && useradd --system --uid 10001 --gid synod --home-dir /data --shell /usr/sbin/nologin synod \
    && install -d -o synod -g synod -m 0750 /data
COPY --from=build /opt/synod /opt/synod
COPY deploy/health.py /opt/synod/health.py
ENV PATH=/opt/synod/bin:$PATH PYTHONUNBUFFERED=1
USER synod
WORKDIR /data
VOLUME /data
# 7001 clients, 7101 peers, 7201 Prometheus
EXPOSE 7001 7101 7201
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 \
    CMD ["python3", "/opt/synod/health.py", "127.0.0.1:7001"]
ENTRYPOINT ["synod"]
CMD ["serve", "--config", "/etc/synod/config.toml"]
