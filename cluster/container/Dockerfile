# Build this in the context that scripts/package assembles, which adds rootfs.tar. See docs/operating/containers.md.
FROM scratch
ADD rootfs.tar /
LABEL org.opencontainers.image.title="ringfence" \
      org.opencontainers.image.description="Lease service with fencing tokens"
ENV PATH=/usr/bin RINGFENCE_NODE_DATA_DIR=/var/lib/ringfence
# Numeric, so that Kubernetes can check runAsNonRoot.
USER 65532:65532
EXPOSE 7101 7201
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s \
    CMD ["ringfence", "health", "--config", "/etc/ringfence/node.toml"]
ENTRYPOINT ["ringfence"]
CMD ["serve", "--config", "/etc/ringfence/node.toml"]
