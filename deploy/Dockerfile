# Image of Synod: a replica, the console, the command line and the load generator. `synod cluster image` builds it, or,
# from the root of a checkout:
#
#     docker build -f deploy/Dockerfile -t synod:local .
#
# Dependencies and the build backend have the versions of constraints.txt. If deploy/wheels exists, they come from there
# instead, in the versions that it holds, and no package index is used. BASE is any image with Python 3.11 or later and
# pip. Dependencies have layers of their own, which a change to the source keeps.
ARG BASE=python:3.14-slim-bookworm
# With etcd the image has only the store, etcd's API and TLS.
ARG EXTRAS=console,data,etcd,load,oidc,postgresql,s3,traces

# Only the requirements of pyproject.toml, so that other edits to it do not install them again.
FROM ${BASE} AS requirements
ARG EXTRAS
COPY pyproject.toml /
RUN mkdir /requirements && python3 -c "import sys, tomllib; \
toml = tomllib.load(open('/pyproject.toml', 'rb')); \
extras = [toml['project']['optional-dependencies'][name] for name in sys.argv[1].split(',') if name]; \
print(*sorted(set(toml['project']['dependencies']).union(*extras)), sep='\n', file=open('/requirements/run', 'w')); \
print(*toml['build-system']['requires'], sep='\n', file=open('/requirements/build', 'w'))" "$EXTRAS"

FROM ${BASE} AS dependencies
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
COPY --from=requirements /requirements /requirements
COPY constraints.txt /requirements/
# The pattern may match nothing; COPY needs one source that exists.
COPY LICENSE deploy/wheel[s] /wheels/
# A dependency without a wheel, such as hdrhistogram on ARM64, is compiled. The compiler stays in this stage.
# uvloop's wheel is mostly debugging information, which is removed if `strip` is there or can be downloaded.
RUN if ls /wheels/*.whl >/dev/null 2>&1; then export PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels; \
    else export PIP_CONSTRAINT=/requirements/constraints.txt PIP_BUILD_CONSTRAINT=/requirements/constraints.txt; fi \
    && python3 -m venv --without-pip /opt/synod \
    && pip_install() { python3 -m pip --python /opt/synod/bin/python install "$@"; } \
    && if ! pip_install --only-binary :all: --requirement /requirements/run; then \
        echo "Not every dependency has a wheel for $(uname -m): compiling the others" \
        && { command -v gcc || { apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev; }; } \
        && pip_install --prefer-binary --requirement /requirements/run; \
    fi \
    && pip_install --requirement /requirements/build --target /backend \
    && if [ -z "$PIP_NO_INDEX" ] && ! command -v strip; then \
        { apt-get update && apt-get install -y --no-install-recommends binutils; } || echo "Not stripping uvloop"; \
    fi \
    && if command -v strip; then find /opt/synod -path '*/uvloop/*.so' -exec strip --strip-debug {} +; fi \
    && mv /opt/synod /dependencies

FROM dependencies AS package
# .dockerignore selects the sources.
COPY . /source
# A user's protocol is copied or mounted to /opt/protocol. An image that can run neither a console nor a load generator
# keeps no bytecode for the packages that a replica does not import. The files of a checkout may be private to its owner,
# so the modes are set here.
RUN cd /source && rm -rf deploy/wheels \
    && python3 -m venv --without-pip /opt/synod \
    && PYTHONPATH=/backend python3 -m pip --python /opt/synod/bin/python install --no-build-isolation --no-deps . \
    && if ! grep -qE '^(starlette|numpy)' /requirements/run; then \
        cd /opt/synod/lib/python3*/site-packages \
        && find bench synod/console synod/datasets synod/metadata replica/simulation -name '*.pyc' -delete \
        && cd /source; \
    fi \
    && install -m 0644 deploy/health.py /opt/synod/ \
    && echo /opt/protocol/site >"$(echo /opt/synod/lib/python3*/site-packages)/user-protocol.pth" \
    && chmod -R a+rX /opt/synod

FROM ${BASE}
# `tc` and `ip` shape and partition the network. The Docker driver runs them; the replica does not. An image
# without the load generator is not meant for such experiments.
ARG EXTRAS
RUN command -v tc >/dev/null || ! echo ",$EXTRAS," | grep -q ,load, \
    || (apt-get update && apt-get install -y --no-install-recommends iproute2 && rm -rf /var/lib/apt/lists/*)
# A new volume takes its owner and mode from the directory on which it is mounted. Any uid may use /data, /artifacts
# and /markers, as OpenShift and `docker run --user` need. /certs and /servers are for compose.tls.yaml.
RUN groupadd --system --gid 10001 synod \
    && useradd --system --uid 10001 --gid synod --home-dir /data --shell /usr/sbin/nologin synod \
    && install -d -o synod -g synod -m 1777 /data /artifacts /markers \
    && install -d -o synod -g synod -m 0755 /certs \
    && for name in replica-1 replica-2 replica-3 console backup; do \
        install -d -o synod -g synod -m 0750 /servers/$name; \
    done
ENV PATH=/opt/synod/bin:$PATH PYTHONUNBUFFERED=1 HOME=/data
USER synod
WORKDIR /data
VOLUME /data
# 7001 clients, 7101 peers, 7201 Prometheus
EXPOSE 7001 7101 7201
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=30s --start-period=120s --retries=3 \
    CMD ["python3", "-I", "-S", "/opt/synod/health.py"]
ENTRYPOINT ["synod"]
CMD ["serve", "--config", "/etc/synod/config.toml"]
# Last, because some storage drivers compare all files at each step.
COPY --from=dependencies /dependencies /opt/synod
COPY --from=package /opt/synod /opt/synod
