# shellcheck shell=bash
# Sourced by tests/run. Gives SIGTERM the effect of Ctrl-C, on which jobs remove their clusters.

# Prints a process and those of its descendants that Ctrl-C would reach. The whole process group may also contain our caller.
descendants_in_group() {
    local child
    echo "$1"
    for child in $(pgrep --parent "$1" --pgroup 0); do descendants_in_group "$child"; done
}

# Runs a command. After a signal, the shell exits only when the command has ended.
interruptible() {
    trap 'wait $! || true; exit 130' INT
    trap 'kill -INT $(descendants_in_group $!) 2>/dev/null || true; wait $! || true; exit 143' TERM
    # Bash runs no trap during a command in the foreground, and lets one in the background ignore these signals.
    env --default-signal=INT,QUIT "$@" &
    local code=0
    wait $! || code=$?
    trap - INT TERM
    return "$code"
}
