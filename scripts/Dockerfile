# The command `redlatch` and the certificates of public authorities, nothing else. To use it in an image of yours:
#     COPY --from=ghcr.io/OWNER/redlatch /redlatch /usr/local/bin/
# The context is a folder with the archives of scripts/dist.sh and a ca-certificates.crt.
FROM scratch
ARG TARGETARCH
ADD redlatch-linux-$TARGETARCH.tar.gz /
COPY ca-certificates.crt /etc/ssl/certs/
USER 65534:65534
ENTRYPOINT ["/redlatch"]
