#!/usr/bin/env bash
# Runs the commands in the `console` blocks of pages, on hosts without the tests' own binaries. Each must succeed and print the
# lines below it, in which … stands for any text. A command that the page ends with ^C is interrupted once it has printed them.
# Each page starts with an empty home directory.
# usage: follow.sh PAGE...
set -euo pipefail
output=$(mktemp)
command='' expected='*' interrupts=''

# shellcheck disable=SC2053 # It is a pattern.
has_printed() { [[ $(tr -s ' ' <"$output") = $(tr -s ' ' <<<"$expected") ]]; }

run() {
  [ -n "$command" ] || return 0
  local status=0
  echo "\$ $command"
  : >"$output"
  if [ -n "$interrupts" ]; then
    eval "env --default-signal=INT $command &" >"$output" 2>&1
    until has_printed || ! kill -0 $!; do sleep 1; done
    kill -INT $! && wait $! || status=$?
  else
    eval "$command" >"$output" 2>&1 || status=$?
  fi
  cat "$output"
  if [ $status != 0 ] || ! has_printed; then
    echo "FAILED: the exit status is $status, and the page expects $expected"
    exit 1
  fi
  command='' expected='*' interrupts=''
}

for page; do
  block=''
  HOME=$(mktemp -d)
  unset KUBECONFIG
  while IFS= read -r -u 3 line; do
    case $line in
      '```'*) run; block=${line:3} ;;
      '$ '*) run; [ "$block" != console ] || command=${line:2} ;;
      '^C') interrupts=yes ;;
      *) [ -z "$command" ] || expected+="${line//…/*}*" ;;
    esac
  done 3<"$page"
done
