#!/usr/bin/env bash
# Runs the parts of a long run, which are targets of make, with one binary. A part that has passed with that binary is skipped, so an
# interrupted run resumes. A part that fails does not stop the others. Ends with the state of all parts.
# usage: parts.sh RECORDS NARU PART...
#
# PARTS='soak-api torture wake' chooses parts: by their names, by their first words, or by the rest. AGAIN=1 repeats passed ones.
# Each part has its result and its log in RECORDS/DIGEST, where DIGEST is the start of the binary's SHA-256.
set -euo pipefail
records=${1:?directory for the records} naru=${2:?naru binary}
shift 2
[ -x "$naru" ] || { echo "parts: $naru is no program" >&2 && exit 2; }
read -ra words <<<"${PARTS:-}"

is_named() { [[ $2 = "$1" || $2 = "${1%%-*}" || $2 = "${1#*-}" ]]; } # part, word

declare -A chosen=()
for word in "${words[@]}"; do
  is_known=
  for part; do
    ! is_named "$part" "$word" || chosen[$part]=1 is_known=1
  done
  [ -n "$is_known" ] || { echo "parts: no part is named $word; choose from: $*" >&2 && exit 2; }
done

digest=$(sha256sum <"$naru")
mkdir -p "$records/${digest:0:16}"
records=$(cd "$records/${digest:0:16}" && pwd -P)

record() { printf '%-11s %6d s  %(%F %H:%M)T\n' "$2" "$3" -1 >"$records/$1.result"; } # part, state, seconds
result() { cat "$records/$1.result" 2>/dev/null || echo 'not run'; }

# Fails if the part does. A part is incomplete if this host lacks the needs of some tests: see tests/needs.
run() {
  local began=$SECONDS log=$records/$1.log skipped=$records/$1.skipped state=passed
  echo "$1 runs; its log is $log"
  record "$1" unfinished 0
  : >"$skipped"
  NARU_SKIPPED=$skipped make --no-print-directory "$1" NARU="$naru" >"$log" 2>&1 || state=FAILED
  [[ $state = FAILED || ! -s $skipped ]] || state=incomplete
  record "$1" $state $((SECONDS - began))
  sort -u "$skipped"
  rm "$skipped"
  if [ $state = FAILED ]; then
    tail -n 30 "$log"
    # A later attempt that passes must not hide this one.
    cp "$log" "$records/$1.failed.log"
  fi
  [[ $state = passed || ($state = incomplete && ${CI:-} != true) ]]
}

status=0
for part; do
  [[ ${#words[@]} = 0 || -n ${chosen[$part]:-} ]] || continue
  [[ -n ${AGAIN:-} || $(result "$part") != passed* ]] || continue
  run "$part" || status=1
done

printf '\n%s has these records in %s:\n' "$naru" "$records"
for part; do
  printf '%-24s %s\n' "$part" "$(result "$part")"
done
exit $status
