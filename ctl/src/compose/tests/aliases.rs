//! Two spellings of one path.

use super::project_files::{project_with, running};
use super::*;

/// Returns the stack and the warnings of a project with links. Each of its two services has one line.
fn load_pair(a: &str, b: &str, target: Target) -> (Stack, String) {
    let dir = project_with(&[("p/d/f", b"a"), ("p/d/up/.gitkeep", b""), ("o/compose.yaml", b""), ("o/certs/f", b"a")]);
    let project = dir.path().join("p");
    for (link, to) in [("link", "d"), ("up", "d/up"), ("dangling", "new"), ("out", "../o")] {
        std::os::unix::fs::symlink(to, project.join(link)).expect("linked");
    }
    let text = format!(
        "name: s\nconfigs: {{c: {{file: ./link/f}}}}\nservices:\n  a: {{image: 'a:1', volumes: ['{a}']}}\n  b: {{image: 'a:1', {b}}}"
    );
    let text = text.replace("ROOT", &dir.path().display().to_string());
    let (stack, warnings) = load_in(&project, &text, Target { has_subpaths: true, ..target }).expect("it is valid");
    (stack, warnings.concat())
}

#[test]
fn a_link_and_its_directory_are_one_volume() {
    for (a, b) in [
        ("./d:/a", "./link:/b"),
        ("./d:/a", "./up:/b:ro"),
        ("./link:/a", "./d/up:/b:ro"),
        ("./d/up:/a", "./link:/b:ro"),
        ("./new:/a", "./dangling:/b"),
        ("./d:/a", "../p/d:/b"),
    ] {
        let b = format!("volumes: ['{b}']");
        let (stack, warnings) = load_pair(a, &b, Target::default());
        assert_eq!(stack.services[0].spec.mounts[0].source, stack.services[1].spec.mounts[0].source, "{b}");
        assert!(!warnings.contains("does not show"), "{warnings}");
        assert_eq!(load_pair(a, &b, running(&stack)).0.services[1].spec.mounts, stack.services[1].spec.mounts);
    }
}

#[test]
fn a_deployed_link_keeps_its_data() {
    for b in ["volumes: ['./link:/b']", "volumes: ['./link:/b:ro']"] {
        let (first, _) = load_pair("./other:/a", b, Target::default());
        let (second, warnings) = load_pair("./d:/a", b, running(&first));
        assert_eq!(second.services[1].spec.mounts, first.services[1].spec.mounts);
        assert!(warnings.contains("link does not show what services write into d"), "{warnings}");
    }
}

#[test]
fn data_that_cannot_be_shared_causes_a_warning() {
    for (a, b, expected) in [
        ("./d:/a", "volumes: ['./d/f:/f:ro']", "d/f is sent as a copy"),
        ("./d:/a", "configs: [c]", "link/f is sent as a copy"),
        ("./out:/a", "volumes: ['../o:/b:ro']", "does not show what services write into out"),
        ("../o:/a", "volumes: ['ROOT/o:/b']", "is a path of the nodes"),
        ("./d:/a", "volumes: ['../o/certs:/b:ro']", "name: other__copy.certs"),
    ] {
        let target = Target { data: ["other__copy.certs".to_owned()].into(), ..Target::default() };
        let (_, warnings) = load_pair(a, b, target);
        assert!(warnings.contains(expected), "{b}: {warnings}");
    }
}

#[test]
fn a_relative_device_is_refused_unless_its_volume_exists() {
    let text = "name: s\nservices: {a: {image: 'a:1', volumes: ['v:/v']}}\nvolumes: {v: {driver_opts: {type: none, o: bind, device: ./x}}}";
    assert!(load_text(text).expect_err("it is refused")[0].contains("is /x of the node"));
    let target = Target { data: ["s_v".to_owned()].into(), ..Target::default() };
    assert!(load_in(Path::new("/srv/s"), text, target).expect("it is valid").1.concat().contains("is /x of the node"));
}

#[test]
fn a_link_that_had_another_inner_directory_follows_its_target() {
    let b = "volumes: ['./up:/b:ro']";
    let (mut first, _) = load_pair("./d:/a", b, Target::default());
    first.services[1].spec.mounts[0].subpath = "earlier".into();
    assert_eq!(load_pair("./d:/a", b, running(&first)).0.services[1].spec.mounts[0].subpath, "up");
}
