#!/bin/sh
# Starts workerd in its container. The sidecar makes the configuration, once it has applied the migrations.
# usage: start-workerd.sh SIDECAR-ADDRESS
set -eu
umask 077
# The configuration has the secrets, so it stays in memory.
config=/dev/shm/config.capnp
command -v curl >/dev/null || { echo "the base image has no curl: name another as \`base\` under [build] in naru.toml" >&2; exit 1; }
mkdir -p /data/objects /data/cache 2>/dev/null ||
  { echo "this image runs only beside the sidecar of its own application: deploy the project's directory" >&2; exit 1; }
until curl --disable --silent --fail --noproxy '*' --data-binary @/app/naru/launch.json --output $config "http://$1/config"; do
  # 7: the sidecar does not listen yet. After another error, its log has the reason.
  if [ $? = 7 ]; then sleep 0.02; else sleep 1; fi
done
# The application's variables are in the configuration. Here, one such as AWS_SESSION_TOKEN would change workerd's own settings.
env -i ${SSL_CERT_FILE:+"SSL_CERT_FILE=$SSL_CERT_FILE"} ${SSL_CERT_DIR:+"SSL_CERT_DIR=$SSL_CERT_DIR"} \
  /package/bin/workerd serve --experimental --multithreaded=off --import-path /app $config &
workerd=$!
# The work of `waitUntil` gets 20 of the pod's 30 seconds. Durable Objects need the others for their handover.
trap 'curl --disable --silent --noproxy "*" --max-time 20 "http://$1/drain" || :; kill $workerd; wait $workerd; exit $?' TERM
wait $workerd
