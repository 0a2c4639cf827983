#!/bin/sh
# Deploys the project in the working directory. The argument names the commit.
# GOAT_ADDR has the addresses of the managers, and GOAT_PEM the content of the credentials.
set -eu

# Only this user can read the file, and it is outside of Docker's build context.
GOAT_CREDENTIALS=$(mktemp)
export GOAT_CREDENTIALS
trap 'rm -f "$GOAT_CREDENTIALS"' EXIT
printf '%s\n' "$GOAT_PEM" >"$GOAT_CREDENTIALS"

goatctl apply --message "commit $1"
