//! Reads a Compose project into one document, as Docker Compose does. It knows nothing about clusters.
//!
//! ```text
//! project (which files, which variables) ─► yaml ─► template ─► loader (include, extends) ─► merge ─► Project
//! ```
//! Errors name a file and a line, and never contain a value: values may be passwords.

pub mod dotenv;
mod loader;
mod merge;
mod node;
mod project;
pub mod template;
#[cfg(test)]
mod tests;
pub mod text;
pub mod words;
pub mod yaml;

pub use loader::clean_path;
pub use node::{Error, Node, Origin, Position, Value, Variables};
pub use project::{FILE_NAMES, Invocation, Project};
