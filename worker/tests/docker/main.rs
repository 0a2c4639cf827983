//! Tests of the Docker runtime against separate daemons and registries, which the tests kill, freeze, fill up and
//! disconnect.
//!
//! They need root (mounts, daemons), `dockerd`, `docker-registry` and a static `busybox` (`tests/tools/deps` installs them).
//! If one is missing, each test is skipped with a message on stderr.

mod agent_restarts;
mod child_processes;
mod daemon;
mod disk;
mod events;
mod health;
mod machines;
mod manual_changes;
mod options;
mod outages;
mod output;
mod processes;
mod proxy;
mod pulls;
mod registry;
mod versions;
mod watchdog;
mod worker;
