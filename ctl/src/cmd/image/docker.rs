//! The user's `docker` program, which builds and saves images. It brings the user's context, builder and logins.

use std::io::{self, Write};
use std::process::{Child, Command, Stdio};

use serde::Deserialize;

use crate::compose::build::Build;
use crate::exit::Failure;

/// An image in the user's Docker.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct LocalImage {
    pub id: String,
    pub os: String,
    pub architecture: String,
    pub size: u64,
}

fn not_started(error: io::Error) -> Failure {
    Failure::failed(format!("docker cannot be started: {error}"))
        .with_hint("install Docker on this machine to build or push images")
}

/// Fails if the program is missing.
pub fn check() -> Result<(), Failure> {
    Command::new("docker").arg("--version").output().map(drop).map_err(not_started)
}

pub fn inspect(name: &str) -> Result<LocalImage, Failure> {
    let output = Command::new("docker").args(["image", "inspect", "--", name]).output().map_err(not_started)?;
    let found = serde_json::from_slice::<Vec<LocalImage>>(&output.stdout).ok().and_then(|mut images| images.pop());
    found.ok_or_else(|| {
        let problem = format!("{name}: {}", String::from_utf8_lossy(&output.stderr).trim());
        Failure::failed(problem).with_hint("the image must be in the Docker of this machine; see `docker image ls`")
    })
}

/// Starts to write the archive of an image to the output of the child. By its id, it has no names.
pub fn save(id: &str) -> io::Result<Child> {
    Command::new("docker").args(["image", "save", "--", id]).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()
}

/// Whether `docker build` may use a builder of buildx that keeps its result to itself, so that an older image keeps the name.
fn needs_load() -> bool {
    let output = |args: [&str; 2]| Command::new("docker").args(args).output().ok().filter(|it| it.status.success());
    if output(["buildx", "version"]).is_none() {
        return false;
    }
    // With DOCKER_BUILDKIT=0, and up to Docker 20.10, the built-in builder runs despite the plugin. It refuses the option.
    let help = output(["build", "--help"]).map(|it| String::from_utf8_lossy(&it.stdout).into_owned());
    !help.is_some_and(|help| help.contains("--tag") && !help.contains("--load"))
}

/// Builds an image, and returns it: another build may take its name at any time. Docker's progress goes to standard error.
pub fn build(name: &str, build: &Build, platform: Option<&str>, is_quiet: bool) -> Result<LocalImage, Failure> {
    let dir = tempfile::tempdir().map_err(|error| {
        Failure::failed(format!("a temporary directory cannot be created: {error}"))
            .with_hint("set TMPDIR to another place")
    })?;
    let id_file = dir.path().join("id");
    let mut command = Command::new("docker");
    command.args(["build", "--tag", name]).args(&build.options).args(is_quiet.then_some("--quiet"));
    command.arg("--iidfile").arg(&id_file);
    command.args(needs_load().then_some("--load"));
    command.args(platform.map(|platform| format!("--platform={platform}")));
    command.arg("--file").arg(if build.inline.is_some() { "-".as_ref() } else { build.dockerfile.as_os_str() });
    // An attestation has the time of the build, so the same code would give another image.
    command.arg("--").arg(&build.context).envs(&build.secrets).env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1");
    let output = if is_quiet { Stdio::null() } else { io::stderr().into() };
    let mut child = command.stdin(Stdio::piped()).stdout(output).spawn().map_err(not_started)?;
    let written = child
        .stdin
        .take()
        .zip(build.inline.as_ref())
        .map_or(Ok(()), |(mut input, text)| input.write_all(text.as_bytes()));
    if child.wait().map_err(not_started)?.success() && written.is_ok() {
        // With a separate builder and the containerd store, Docker may know the image by another id.
        let by_id = std::fs::read_to_string(&id_file).ok().and_then(|id| inspect(id.trim()).ok());
        return by_id.map_or_else(|| inspect(name), Ok);
    }
    Err(Failure::failed(format!("the image {name} could not be built"))
        .with_hint("nothing was changed; see Docker's output above"))
}
