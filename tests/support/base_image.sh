#!/bin/sh
# Makes the base image that images of Synod are built from in tests, where it is missing: pulled, or, where no registry can
# be reached, a stand-in of the same name (as root; needs debootstrap and micromamba, takes a minute).
#
#   base_image.sh python:3.14-slim-bookworm
#
# The stand-in is Debian 12 with iproute2 and conda-forge's Python 3.14. Nothing else of the machine is changed,
# except that debootstrap is installed under CI=true.
set -eu
image=$1
pull_s=60

[ -z "$(docker images --quiet "$image")" ] || exit 0
if timeout "$pull_s" docker pull --quiet "$image"; then exit 0; fi
if [ "$image" != python:3.14-slim-bookworm ]; then
    echo "$image cannot be pulled, and there is a stand-in for python:3.14-slim-bookworm only" >&2
    exit 1
fi
if [ "${CI:-}" = true ] && ! command -v debootstrap >/dev/null; then
    apt-get update --quiet && apt-get install --yes --quiet --no-install-recommends debootstrap
fi
for program in debootstrap micromamba; do
    command -v $program >/dev/null || { echo "$image cannot be pulled, and $program is not installed" >&2; exit 1; }
done
echo "$image cannot be pulled: making a stand-in from Debian's and conda-forge's packages"
# The mirror that this machine uses for Debian itself; other archives in its list have no package called base-files.
mirror=$(apt-cache policy base-files | awk '$2 ~ /^http/ && $3 ~ /\/main$/ { print $2; exit }')
root=$(mktemp -d)
trap 'rm -rf "$root" "$root.log"' EXIT
debootstrap --variant=minbase --include=iproute2,ca-certificates \
    bookworm "$root" ${mirror:+"$mirror"} >"$root.log" 2>&1 || { tail -n 5 "$root.log" >&2; exit 1; }
micromamba create --quiet --yes --always-copy --prefix "$root/opt/python" --relocate-prefix /opt/python \
    --channel conda-forge python=3.14 pip
ln -s /opt/python/bin/python3 "$root/usr/local/bin/"
rm -rf "$root"/var/cache/apt/archives/*.deb "$root"/var/lib/apt/lists/*
tar -C "$root" -c . | docker import - "$image"
