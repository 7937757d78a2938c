#!/usr/bin/env bash
# Packs naru-VERSION-ARCH-image.tar, the image localhost/naru:VERSION: an OCI layout that also has the manifest of `docker save`.
# It has no base image: the C library and the CAs come from this host's Debian packages. dist.sh sets the variables.
set -euo pipefail
here=$(dirname "$0")
. "$here/../archive.sh"

user=65532
mkdir -p root/{etc/ssl/certs,home,tmp,var/lib/dpkg/status.d} owned/home/naru layout/blobs/sha256
chmod 1777 root/tmp
install -D -m 755 "$STAGE/naru" root/usr/bin/naru
install -D -m 644 -t root/usr/share/naru "$STAGE/hello.wasm"
install -D -m 644 -t root/usr/share/doc/naru "$STAGE"/{LICENSE,LICENCES-OF-DEPENDENCIES}
printf 'root:x:0:0::/root:\nnaru:x:%s:%s::/home/naru:\n' $user $user >root/etc/passwd
printf 'root:x:0:\nnaru:x:%s:\n' $user >root/etc/group
echo 'hosts: files dns' >root/etc/nsswitch.conf
cat /etc/os-release >root/etc/os-release
# Not the host's bundle, which may have CAs of its owner.
(export LC_ALL=C && cat /usr/share/ca-certificates/mozilla/*.crt) >root/etc/ssl/certs/ca-certificates.crt

# Before 2.34, glibc loads further libraries to look up names.
libraries=$({ ldd "$STAGE/naru"; dpkg-query --listfiles libc6 | grep -E '/lib(nss_dns|nss_files|resolv)\.so\.2$'; } | grep -o '/[^ ]*')
for library in $libraries; do
  install -D -m 755 "$library" "root$library"
done
packages='ca-certificates libc6'
[[ $libraries != *libgcc_s* ]] || packages+=' libgcc-s1'
for package in $packages; do
  install -D -m 644 {,root}"/usr/share/doc/$package/copyright"
  # Vulnerability scanners read the versions from here.
  dpkg-query --status "$package" >"root/var/lib/dpkg/status.d/$package"
done
cp -RL --preserve=mode /usr/share/common-licenses root/usr/share

# Moves a file into the layout, and prints the members of its descriptor.
add_blob() { # file, media type
  local digest
  digest=$(sha256sum "$1" | cut -d' ' -f1)
  printf '"mediaType":"%s","digest":"sha256:%s","size":%s' "$2" "$digest" "$(stat -c %s "$1")"
  mv "$1" "layout/blobs/sha256/$digest"
}
digest_of() { grep -oE '[0-9a-f]{64}' <<<"$1"; }

reproducible_tar -C root -cf layer .
reproducible_tar -C owned --owner=$user --group=$user -rf layer ./home/naru
if [ "$COMPRESS" = yes ]; then
  diff_id=$(sha256sum layer | cut -d' ' -f1)
  compress <layer >layer.gz
  layer=$(add_blob layer.gz application/vnd.oci.image.layer.v1.tar+gzip)
else
  layer=$(add_blob layer application/vnd.oci.image.layer.v1.tar)
  diff_id=$(digest_of "$layer")
fi

platform='"os":"linux","architecture":"'$(architecture amd64 arm64)'"'
created=$(date --utc --date "@$SOURCE_DATE_EPOCH" +%FT%TZ)
cat >config <<JSON
{
  $platform,
  "created": "$created",
  "config": {
    "User": "$user:$user",
    "Env": ["PATH=/usr/bin", "HOME=/home/naru"],
    "WorkingDir": "/home/naru",
    "Volumes": {"/home/naru": {}},
    "Entrypoint": ["naru"],
    "Cmd": ["up"],
    "Labels": {
      "org.opencontainers.image.title": "naru",
      "org.opencontainers.image.description": "$SUMMARY",
      "org.opencontainers.image.version": "$VERSION"
    }
  },
  "rootfs": {"type": "layers", "diff_ids": ["sha256:$diff_id"]},
  "history": [{"created": "$created", "created_by": "make dist"}]
}
JSON
config=$(add_blob config application/vnd.oci.image.config.v1+json)
manifest_type=application/vnd.oci.image.manifest.v1+json
printf '{"schemaVersion":2,"mediaType":"%s","config":{%s},"layers":[{%s}]}' $manifest_type "$config" "$layer" >manifest
manifest=$(add_blob manifest $manifest_type)

# With `localhost`, no client searches a registry for the name.
name=localhost/naru:$VERSION
echo '{"imageLayoutVersion":"1.0.0"}' >layout/oci-layout
printf '{"schemaVersion":2,"manifests":[{%s,"platform":{%s},"annotations":{"%s":"%s","%s":"%s"}}]}' "$manifest" "$platform" \
  io.containerd.image.name "$name" org.opencontainers.image.ref.name "$name" >layout/index.json
printf '[{"Config":"blobs/sha256/%s","RepoTags":["%s"],"Layers":["blobs/sha256/%s"]}]' \
  "$(digest_of "$config")" "$name" "$(digest_of "$layer")" >layout/manifest.json
reproducible_tar -C layout -cf "$OUT/naru-$VERSION-$ARCH-image.tar" blobs index.json manifest.json oci-layout
