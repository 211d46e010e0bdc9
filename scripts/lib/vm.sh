# shellcheck shell=bash disable=SC2154
# Builds the virtual machine of tests/e2e/operating/systemd: a Debian 12 disk image and its kernel.

vm_packages=systemd-sysv,udev,dbus,sudo,procps,curl,ca-certificates,jq,nodejs

# Debian's cloud kernel has NVMe and ext4 built in, so it boots without an initramfs.
extract_kernel() {
  chroot "$1" sh -ec 'cd /tmp && apt-get -qq update
    apt-get -qq download "$(apt-cache depends linux-image-cloud-amd64 | sed -n "s/.*Depends: //p")"'
  dpkg-deb --fsys-tarfile "$1"/tmp/linux-image-*.deb | tar -xO --wildcards './boot/vmlinuz-*' >"$2"
}

# build_vm DIRECTORY
build_vm() {
  local root=$1/root
  echo "building a Debian image in target/tools" >&2
  rm -rf --one-file-system "$1"
  mkdir -p "$root"
  # The namespace keeps debootstrap's mounts from outliving an interrupted build.
  DEBOOTSTRAP_DIR=$debian/usr/share/debootstrap unshare --mount "$debian/usr/sbin/debootstrap" \
    --force-check-gpg --variant=minbase --include="$vm_packages" bookworm "$root" >"$1/debootstrap.log" ||
    die "debootstrap failed; see $1/debootstrap.log"
  extract_kernel "$root" "$1/vmlinuz"
  rm -rf "$root"/{tmp/*,var/cache/apt/*,var/lib/apt/lists/*,etc/resolv.conf,etc/hostname}
  mke2fs -q -t ext4 -d "$root" "$1/root.img" 3G >/dev/null
  rm -rf --one-file-system "$root"
  echo "$vm_packages" >"$1/installed"
}
