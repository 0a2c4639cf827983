//! The machine's resources.
//!
//! ```text
//! inventory   resources, images and conditions reported to the managers
//! disk        detection of disk pressure
//! address     detection of a lost address
//! gc          removal of unused images, and of ended tasks' files under disk pressure
//! ```

pub mod address;
pub mod disk;
pub mod gc;
pub mod inventory;
