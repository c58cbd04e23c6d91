# Quorate in a container. From the directory above packaging/:
#
#     docker build --tag quorate --file packaging/docker/Dockerfile .
#
# docker-compose.yaml, beside this file, starts three nodes.

ARG PYTHON=3.14

# The full image has a C compiler, which makes machine code of the busiest modules.
FROM python:${PYTHON} AS build
WORKDIR /source
COPY pyproject.toml README.md LICENSE CHANGELOG.md ./
COPY tools/constraints.txt tools/
COPY src src
ENV HATCH_BUILD_HOOKS_ENABLE=1 PIP_BUILD_CONSTRAINT=tools/constraints.txt
# The extras: the checksum of the AWS CLI, tokens of identity providers, sorts, and backups to URLs.
RUN python -m venv --without-pip /opt/quorate \
    && python -m pip --python /opt/quorate/bin/python install --no-cache-dir \
        --constraint tools/constraints.txt ".[s3,jwt,encryption,sort,fsspec]"
# Without the other constraints: s3fs needs an older botocore, and pip would fall back to an s3fs of 2020.
RUN python -m pip --python /opt/quorate/bin/python install --no-cache-dir \
    "s3fs>=2025" "$(grep ^fsspec== tools/constraints.txt)"

FROM python:${PYTHON}-slim
COPY --from=build /opt/quorate /opt/quorate
ENV PATH=/opt/quorate/bin:$PATH
RUN groupadd --gid 7400 quorate \
    && useradd --uid 7400 --gid 7400 --no-log-init --no-create-home quorate \
    && install --directory --owner=quorate --group=quorate --mode=0700 /var/lib/quorate
# By number, so that Kubernetes can tell that it is not root.
USER 7400:7400
VOLUME /var/lib/quorate
EXPOSE 7400 7500
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["quorate", "health"]
ENTRYPOINT ["quorate"]
CMD ["serve", "--config", "/etc/quorate/quorate.toml"]
