#!/usr/bin/env bash
# Packs two npm packages: naru-linux-CPU has the binary, and naru, which is the same for all processors, has the command.
# Neither runs a script when it is installed. dist.sh sets the variables.
set -euo pipefail
here=$(dirname "$0")
. "$here/../archive.sh"

pack() { # name, further members of package.json; the files are in package/
  cp "$STAGE/LICENSE" package
  cat >package/package.json <<JSON
{
  "name": "$1",
  "version": "$VERSION",
  "description": "$SUMMARY",
  "license": "Apache-2.0",
  "os": ["linux"],
  $2
}
JSON
  reproducible_tar -c package | compress >"$OUT/$1-$VERSION.tgz"
  rm -r package
}

cpu=$(architecture x64 arm64)
mkdir package
ln "$STAGE"/{naru,LICENCES-OF-DEPENDENCIES} package
pack "naru-linux-$cpu" '"cpu": ["'"$cpu"'"],
  "libc": ["glibc"]'

install -D -m 755 "$here/../npm/naru" package/bin/naru
pack naru '"bin": {"naru": "bin/naru"},
  "optionalDependencies": {"naru-linux-arm64": "'"$VERSION"'", "naru-linux-x64": "'"$VERSION"'"}'
