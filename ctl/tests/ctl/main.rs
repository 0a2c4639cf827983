//! Runs the goatctl binary against fake managers on the loopback interface.

mod changes;
mod cluster;
mod control;
mod debug;
mod faults;
mod logs;
mod long_log;
mod manager;
mod managers;
mod monitoring;
mod reads;
mod references;
mod released;
mod restore;
mod run;
mod snapshot;
mod status;
mod usage;
mod waits;
