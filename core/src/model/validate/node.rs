//! Limits on what a worker reports about itself. The worker checks its own configuration, and the dispatcher checks
//! each registration and inventory. `apply` does not check these limits, because rows of earlier versions may exceed
//! them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Invalid, ensure, ensure_within};
use crate::model::{ImageInfo, Inventory, MAX_NODE_TASKS};

/// Maximum number of labels of a node.
pub const MAX_LABELS: usize = 64;
/// Maximum length of a label's key.
pub const MAX_LABEL_KEY_BYTES: usize = 128;
/// Maximum length of a label's value.
pub const MAX_LABEL_VALUE_BYTES: usize = 256;
/// Maximum length of `HOST:PORT`: the longest DNS host name, a colon, five digits, and room for brackets.
pub const MAX_ADDRESS_BYTES: usize = 263;
/// Maximum length of the agent's version.
pub const MAX_VERSION_BYTES: usize = 64;
/// Maximum number of conditions.
pub const MAX_CONDITIONS: usize = 16;
/// Maximum number of drivers.
pub const MAX_DRIVERS: usize = 16;
/// Maximum length of a condition.
pub const MAX_CONDITION_BYTES: usize = 64;
/// Maximum number of images that a node reports, as in Kubernetes.
pub const MAX_IMAGES: usize = 50;
/// Maximum length of an image reference, including its digest.
pub const MAX_IMAGE_REFERENCE_BYTES: usize = 512;
/// Maximum number of an image's volumes that a node reports, and the maximum length of their paths.
pub const MAX_IMAGE_VOLUMES: usize = 16;
pub const MAX_IMAGE_VOLUME_BYTES: usize = 128;

fn at_most(field: &'static str, what: &str, bytes: usize, max_bytes: usize) -> Result<(), Invalid> {
    ensure(bytes <= max_bytes, field, || {
        format!("{what} has {bytes} bytes, over the limit of {max_bytes}; shorten it in the worker's configuration")
    })
}

/// Validates a node's labels.
///
/// # Errors
/// [`Invalid`], which names the label.
pub fn validate_labels(labels: &BTreeMap<String, String>) -> Result<(), Invalid> {
    ensure_within("labels", labels.len(), "labels", MAX_LABELS, "; remove some from the worker's configuration")?;
    for (key, value) in labels {
        ensure(!key.is_empty(), "labels", || "a label needs a name".into())?;
        let shown: String = key.chars().take(40).collect();
        at_most("labels", &format!("the name {shown:?}"), key.len(), MAX_LABEL_KEY_BYTES)?;
        at_most("labels", &format!("the value of {shown:?}"), value.len(), MAX_LABEL_VALUE_BYTES)?;
    }
    Ok(())
}

/// Validates an address reported by a worker.
///
/// # Errors
/// [`Invalid`]
pub fn validate_address(field: &'static str, address: &str) -> Result<(), Invalid> {
    at_most(field, "the address", address.len(), MAX_ADDRESS_BYTES)
}

/// Validates a configured task limit.
///
/// # Errors
/// [`Invalid`]
pub fn validate_max_tasks(max_tasks: u32) -> Result<(), Invalid> {
    ensure((1..=MAX_NODE_TASKS).contains(&max_tasks), "max_tasks", || {
        format!("{max_tasks} is not between 1 and {MAX_NODE_TASKS}, the most tasks that one node can have")
    })
}

/// Validates an inventory whose images were already limited by [`largest_images`].
///
/// # Errors
/// [`Invalid`]
pub fn validate_inventory(inventory: &Inventory) -> Result<(), Invalid> {
    at_most("inventory.agent_version", "the version", inventory.agent_version.len(), MAX_VERSION_BYTES)?;
    validate_address("inventory.agent_address", &inventory.agent_address)?;
    let count = inventory.conditions.len();
    ensure_within("inventory.conditions", count, "conditions", MAX_CONDITIONS, "; this is a bug of the worker")?;
    for condition in &inventory.conditions {
        at_most("inventory.conditions", "a condition", condition.len(), MAX_CONDITION_BYTES)?;
    }
    ensure_within("inventory.images", inventory.images.len(), "images", MAX_IMAGES, "")
}

/// Returns the images that a node reports: the [`MAX_IMAGES`] largest, which take the longest to pull. Omits references
/// longer than [`MAX_IMAGE_REFERENCE_BYTES`], because no service can use them.
pub fn largest_images(images: Vec<ImageInfo>) -> Vec<ImageInfo> {
    used_and_largest_images(images, &BTreeSet::new())
}

/// Like [`largest_images`], but begins with the references that tasks use. The guards of the volumes that those declare need them.
pub fn used_and_largest_images(mut images: Vec<ImageInfo>, used: &BTreeSet<String>) -> Vec<ImageInfo> {
    images.retain(|image| image.reference.len() <= MAX_IMAGE_REFERENCE_BYTES);
    for image in &mut images {
        image.volumes.retain(|path| path.len() <= MAX_IMAGE_VOLUME_BYTES);
        image.volumes.truncate(MAX_IMAGE_VOLUMES);
    }
    if images.len() > MAX_IMAGES {
        // Ties are broken by reference, so that the same images are selected each time.
        images.sort_by_cached_key(|image| {
            let is_used = used.contains(crate::model::image::reference_of_tasks(&image.reference));
            let may_have_data = is_used && !image.volumes.is_empty();
            (Reverse((may_have_data, is_used, image.size_bytes)), image.reference.clone())
        });
        images.truncate(MAX_IMAGES);
    }
    images
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(key: usize, value: usize) -> BTreeMap<String, String> {
        [("k".repeat(key), "v".repeat(value))].into()
    }

    #[test]
    fn an_error_names_the_field_the_value_the_limit_and_the_remedy() {
        assert_eq!(validate_labels(&labels(MAX_LABEL_KEY_BYTES, MAX_LABEL_VALUE_BYTES)), Ok(()));
        let refused = validate_labels(&labels(3, MAX_LABEL_VALUE_BYTES + 1)).expect_err("too long");
        let text = "labels: the value of \"kkk\" has 257 bytes, over the limit of 256; shorten it in the worker's \
                    configuration";
        assert_eq!(refused.to_string(), text);
        validate_labels(&labels(MAX_LABEL_KEY_BYTES + 1, 1)).expect_err("too long");
        let many: BTreeMap<_, _> = (0..=MAX_LABELS).map(|number| (format!("l{number}"), String::new())).collect();
        let refused = validate_labels(&many).expect_err("too many").to_string();
        assert!(refused.starts_with("labels: 65 labels are over the limit of 64"), "{refused}");
    }

    #[test]
    fn all_fields_of_an_inventory_are_limited() {
        let sound = Inventory::default();
        assert_eq!(validate_inventory(&sound), Ok(()));
        let long = "x".repeat(1_000);
        let image = ImageInfo { reference: "a:1".into(), size_bytes: 1, volumes: Vec::new() };
        let wrong = [
            Inventory { agent_version: long.clone(), ..sound.clone() },
            Inventory { agent_address: long.clone(), ..sound.clone() },
            Inventory { conditions: [long].into(), ..sound.clone() },
            Inventory { conditions: (0..100).map(|number| number.to_string()).collect(), ..sound.clone() },
            Inventory { images: vec![image; MAX_IMAGES + 1], ..sound },
        ];
        for inventory in wrong {
            validate_inventory(&inventory).expect_err("over a limit");
        }
    }

    #[test]
    fn the_same_largest_images_are_always_kept() {
        let image =
            |size_bytes: u64| ImageInfo { reference: format!("image:{size_bytes}"), size_bytes, volumes: Vec::new() };
        let kept = largest_images((0..200).map(image).collect());
        assert_eq!(kept, (150..200).rev().map(image).collect::<Vec<_>>());
        let long =
            ImageInfo { reference: "x".repeat(MAX_IMAGE_REFERENCE_BYTES + 1), size_bytes: 1, volumes: Vec::new() };
        assert_eq!(largest_images(vec![long, image(1)]), [image(1)]);
    }

    #[test]
    fn the_images_of_tasks_come_before_larger_ones() {
        let image = |size_bytes: u64| ImageInfo {
            reference: format!("image:{size_bytes}"),
            size_bytes,
            volumes: Vec::from_iter((size_bytes == 0).then(|| "/data".to_owned())),
        };
        let kept = |used: std::ops::Range<u64>| -> Vec<u64> {
            let used = used.map(|size_bytes| image(size_bytes).reference).collect();
            used_and_largest_images((0..200).map(image).collect(), &used).iter().map(|it| it.size_bytes).collect()
        };
        assert_eq!(kept(1..3)[..3], [2, 1, 199]);
        assert_eq!(kept(0..100)[..3], [0, 99, 98]);
    }

    #[test]
    fn a_task_limit_must_be_between_one_and_the_maximum() {
        assert!([1, MAX_NODE_TASKS].into_iter().all(|limit| validate_max_tasks(limit).is_ok()));
        assert!([0, MAX_NODE_TASKS + 1].into_iter().all(|limit| validate_max_tasks(limit).is_err()));
    }
}
