#!/usr/bin/env bash
# Runs a command in root's shell on a host of set-up.sh. Its exported variables last until the next command, and it gets no others.
# usage: run.sh COMMAND
cd || exit
# shellcheck disable=SC2016 # The inner shell expands them.
exec timeout 300 env -i HOME="$HOME" bash --norc -c '. ~/.shell; set -e -o pipefail; eval "$1"; export -p >~/.shell' bash "$1" 2>&1
