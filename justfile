# Common development tasks. `just --list` lists them.

# Checks, builds and tests what your changes can affect
verify:
    tests/run quick

# Formats the code and applies clippy's fixes
fix:
    cargo fmt --all
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged

# Builds and tests like CI
test *args:
    tests/run {{ args }}

# Builds Debian packages in target/deb
deb *args:
    deploy/deb/build {{ args }}

# Tests the Debian packages on a new root file system with systemd (requires root and Docker)
test-deb:
    tests/tools/package

# Runs the README's two commands on new Debian 12 and 13 systems, as root and as a user (requires root and debootstrap)
fresh *args:
    tests/tools/fresh {{ args }}

# Runs one seed of the core simulator: just sim seed=7
sim seed="1":
    cargo run --locked --profile sim -p goat-simulator -- --seed {{ trim_start_match(seed, "seed=") }}

# Plants bugs, which their layers of tests must detect: just mutate fsync-skipped
mutate *names:
    tests/tools/mutate {{ names }}

# Runs one seed of the cluster simulator and prints its events: just clustersim seed=7
clustersim seed="1":
    cargo run --locked -p goat-clustersim -- --seed {{ trim_start_match(seed, "seed=") }} --trace

# Starts a local cluster with the service echo
cluster *args:
    testcluster/run {{ args }}
