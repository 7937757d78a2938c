# Functions for the scripts in formats/.
# shellcheck shell=bash

# As `tar`, with nothing in the archive that depends on the host or the time. A later --owner or --group wins.
reproducible_tar() {
  tar --format=gnu --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" "$@"
}

# Filters its input into gzip's format, which gzip itself cannot write without compressing.
compress() {
  if [ "$COMPRESS" = yes ]; then
    gzip --no-name
  else
    python3 -c '
import gzip, shutil, sys
with gzip.GzipFile("", "wb", compresslevel=0, fileobj=sys.stdout.buffer, mtime=0) as output:
    shutil.copyfileobj(sys.stdin.buffer, output, 1 << 20)'
  fi
}

# Prints one of two names for this processor.
architecture() { # name for x86-64, name for Arm
  if [ "$ARCH" = x86_64 ]; then echo "$1"; else echo "$2"; fi
}
