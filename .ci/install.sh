# shellcheck shell=bash
# Installs the programs of `make check` and `make test-full` that this machine lacks, and sets PATH and NODE_PATH for them.
# Source it as root. Everything that Debian lacks goes to /opt/pinfold-ci. With PINFOLD_CHAOS=all, it also installs the
# programs of `make chaos`.
tools=/opt/pinfold-ci
# The folder `first` has links to the programs that must take precedence over other versions on this machine.
export PATH="$tools/first:$PATH:$tools/bin" NODE_PATH="$tools/npm/node_modules"

# Prints the package of each PROGRAM=PACKAGE whose program is missing.
missing_packages() {
  for need in "$@"; do
    PATH="$PATH:/usr/sbin:/sbin" command -v "${need%%=*}" >/dev/null || echo "${need#*=}"
  done
}

mapfile -t missing < <(
  missing_packages cc=build-essential make=build-essential strace=strace nft=nftables ip=iproute2 mkfs.ext4=e2fsprogs \
    xfs_io=xfsprogs mount=mount chromium=chromium systemd-analyze=systemd promtool=prometheus \
    ansible-playbook=ansible-core faketime=faketime jq=jq curl=curl shellcheck=shellcheck \
    miniupnpd=miniupnpd-nftables nginx=nginx litmus=litmus fusermount3=fuse3 \
    mkfs.exfat=exfatprogs mount.exfat-fuse=exfat-fuse
  python3 -c 'import ensurepip' 2>/dev/null || echo python3-venv
)
if [ ${#missing[@]} -gt 0 ]; then
  apt-get update
  # With this run level, packages do not start their services.
  RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "${missing[@]}"
fi

# The JavaScript clients need Node.js 26.
has_node() { "$1" -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)' 2>/dev/null; }
mapfile -t missing < <(
  missing_packages cargo-deny=cargo-deny actionlint=actionlint kubectl=kubernetes-client ipfs=kubo \
    weed=seaweedfs go=go docker-compose=docker-compose caddy=caddy traefik=traefik rclone=rclone
  has_node node || has_node "$tools/bin/node" || echo nodejs=26
  [ -z "${PINFOLD_CHAOS:-}" ] || missing_packages kube-apiserver=kubernetes-server=1.34 etcd=etcd
)
if [ ${#missing[@]} -gt 0 ] && command -v micromamba >/dev/null; then
  # `create` would refuse or empty a folder that exists. This file makes it an environment to which `install` can add.
  mkdir -p "$tools/conda-meta"
  touch "$tools/conda-meta/history"
  micromamba install --yes --quiet --prefix "$tools" --override-channels --channel conda-forge "${missing[@]}"
fi
mkdir -p "$tools/first"
# The oldest Kubo that a registry has. It needs a folder of its own, because its program is called ipfs too.
if [ ! -x "$tools/old-kubo/bin/ipfs" ] && command -v micromamba >/dev/null; then
  micromamba create --yes --quiet --prefix "$tools/old-kubo" --override-channels --channel conda-forge go-ipfs=0.12.2
fi
[ ! -x "$tools/old-kubo/bin/ipfs" ] || ln -sf "$tools/old-kubo/bin/ipfs" "$tools/first/go-ipfs"
has_node node || ln -sf "$tools/bin/node" "$tools/first/"
hash -r
has_node node || { echo "CI needs Node.js 26, or micromamba to install it"; return 1; }

[ -x "$tools/python/bin/pip" ] || python3 -m venv --clear "$tools/python"
"$tools/python/bin/pip" install --quiet --disable-pip-version-check \
  schemathesis==4.32.5 kubernetes-validate==1.37.0 ruff==0.17.9 mypy==2.5.0 mkdocs==1.6.1
ln -sf "$tools"/python/bin/{schemathesis,kubernetes-validate,ruff,mypy,mkdocs} "$tools/first/"

# Programs that were written for Kubo, for tests/deploy/as-kubo.sh. open-aea does not support Python 3.15, which is why
# .python-version names 3.14.
python=$(command -v "python$(< .python-version)" || echo python3)
[ -x "$tools/applications/bin/pip" ] || "$python" -m venv --clear "$tools/applications"
"$tools/applications/bin/pip" install --quiet --disable-pip-version-check \
  aioipfs==0.7.1 git-ipfs-remote-bridge==1.0.1 ipfshttpclient==0.8.0a2 ipfsspec==0.6.0 ipwb==0.2024.10.24.1853 \
  open-aea==2.2.10 open-aea-cli-ipfs==2.2.10 packaging==26.4
ln -sf "$tools/applications/bin/git-remote-ipfs" "$tools/first/"

# mock-ipfs-pinning-service contains the description of the API, which the compliance checker would download.
# typescript-eslint does not support TypeScript 7.
# No package needs its installation script, and some of these scripts download programs from other places.
npm install --prefix "$tools/npm" --save-exact --ignore-scripts --no-audit --no-fund --loglevel=error \
  kubo-rpc-client@7.1.0 helia@7.1.15 @helia/verified-fetch@8.0.4 axe-core@4.14.2 vite@8.4.6 astro@7.5.8 \
  @ipfs-shipyard/pinning-service-compliance@1.8.1 mock-ipfs-pinning-service@0.4.2 \
  eslint@10.17.0 @eslint/js@10.0.1 typescript-eslint@8.80.0 typescript@6.0.3 @types/node@26.6.13
ln -sf "$NODE_PATH"/.bin/{pinning-service-compliance,eslint,tsc} "$tools/first/"

# Installs programs of a Go module, with the dependencies of its go.sum: install_go MODULE@VERSION PROGRAM …
# They are not optimized, because the tests spend less time in them than the compiler would. Without the tag, a library of
# IPFS Cluster (cockroachdb/swiss) refuses Go 1.27.
install_go() {
  local module=$1 folder=$tools/go/${1##*/} download program
  shift
  for program in "$@"; do
    if [ ! -x "$folder/$program" ]; then
      download=$(go mod download -json "$module") || { jq -r .Error <<< "$download"; return 1; }
      GOBIN=$folder go install -C "$(jq -r .Dir <<< "$download")" -gcflags='all=-N -l -dwarf=false' -ldflags='-s -w' \
        -tags untested_go_version "./cmd/$program" || return 1
    fi
    ln -sf "$folder/$program" "$tools/first/"
  done
}
install_go github.com/ipfs-cluster/ipfs-cluster@v1.1.6 ipfs-cluster-service ipfs-cluster-ctl
# Debian's version gives no hints for renewals.
install_go github.com/letsencrypt/pebble/v2@v2.10.3 pebble
conformance=github.com/ipfs/gateway-conformance@v0.13.2
if [ -n "${GITHUB_ACTIONS:-}" ] || go mod download "$conformance"; then
  install_go "$conformance" gateway-conformance
else
  echo "This machine cannot download gateway-conformance, so its test is skipped (tests/allowed-skips.txt)"
fi
