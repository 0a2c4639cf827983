//! The promises of "do no harm" on real clusters in which each worker has a Docker daemon of its own. Each test combines
//! features with the commands that a user would type.

mod clients;
mod compose;
mod fencing;
mod jobs;
mod packets;
mod site;
mod tools;
mod updates;
mod volumes;
