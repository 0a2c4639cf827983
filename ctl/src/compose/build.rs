//! `build` of a service, as arguments of `docker build`.

use std::path::PathBuf;

use goat_compose_file::Variables;

use super::field::Field;

/// Keys with one value or a list of them, and their options.
const OPTIONS: [(&str, &str); 8] = [
    ("target", "--target"),
    ("network", "--network"),
    ("shm_size", "--shm-size"),
    ("cache_from", "--cache-from"),
    ("cache_to", "--cache-to"),
    ("tags", "--tag"),
    ("entitlements", "--allow"),
    ("isolation", "--isolation"),
];
/// Keys with pairs, and their options.
const PAIRS: [(&str, &str); 3] = [("labels", "--label"), ("extra_hosts", "--add-host"), ("ssh", "--ssh")];

/// When the image is built.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum When {
    #[default]
    Always,
    /// The service also names an image, which Compose pulls if it can.
    UnlessPublished,
    /// Only with `--build`.
    OnRequest,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Build {
    pub when: When,
    /// A directory, or the address of a repository.
    pub context: PathBuf,
    pub dockerfile: PathBuf,
    /// The content of the Dockerfile, if it is not a file.
    pub inline: Option<String>,
    pub platform: Option<String>,
    pub options: Vec<String>,
    /// The variables that the options name. Other users of a machine can read a command line.
    pub secrets: Variables,
}

impl Build {
    /// Returns the file or directory that the build lacks.
    pub fn missing_path(&self) -> Option<&PathBuf> {
        let needed = [Some(&self.context), self.inline.is_none().then_some(&self.dockerfile)];
        needed.into_iter().flatten().find(|path| self.context.is_absolute() && !path.exists())
    }
}

/// Returns the processor that a platform needs. WebAssembly needs none.
pub fn processor(platform: &str) -> Option<&str> {
    platform.strip_prefix("linux/")?.split('/').next()
}

fn place(field: &Field<'_>, text: &str) -> PathBuf {
    let is_remote = text.contains("://") || text.starts_with("git@") || text.starts_with("github.com/");
    if is_remote { text.into() } else { field.resolve(text) }
}

/// `secrets` has the top-level declarations.
pub fn read(field: &Field<'_>, secrets: Option<&Field<'_>>) -> Build {
    let context = if field.is_mapping() { field.get("context") } else { Some(field.clone()) };
    let context = context.and_then(|context| Some(place(&context, &context.text()?)));
    let mut build =
        Build { context: context.unwrap_or_else(|| field.origin().project_dir.clone()), ..Build::default() };
    let mut dockerfile = None;
    for (key, value) in if field.is_mapping() { field.options() } else { Vec::new() } {
        let option = |table: &[(&str, &'static str)]| table.iter().find(|(known, _)| *known == key).map(|row| row.1);
        match (key, option(&OPTIONS), option(&PAIRS)) {
            (_, Some(option), _) => build.options.extend(value.texts().iter().map(|text| format!("{option}={text}"))),
            (_, _, Some(option)) => build.options.extend(value.pairs().into_iter().map(|pair| match pair {
                (key, None) => format!("{option}={key}"),
                (key, Some(text)) => format!("{option}={key}={text}"),
            })),
            // The cluster stores no attestations.
            ("context" | "provenance" | "sbom", ..) => {}
            ("dockerfile", ..) => dockerfile = value.text(),
            ("dockerfile_inline", ..) => build.inline = value.text(),
            // The image is for the nodes' platform.
            ("platforms", ..) => build.platform = <[String; 1]>::try_from(value.texts()).ok().map(|[only]| only),
            ("no_cache" | "pull", ..) if value.boolean() == Some(true) => {
                build.options.push(format!("--{}", key.replace('_', "-")))
            }
            ("no_cache" | "pull", ..) => {}
            ("args", ..) => build.options.extend(value.pairs().into_iter().filter_map(|(key, text)| {
                Some(format!("--build-arg={key}={}", text.or_else(|| value.origin().variables.get(&key).cloned())?))
            })),
            ("additional_contexts", ..) => build.options.extend(value.labels().map(|(name, text)| {
                if text.starts_with("service:") {
                    value.error("another service is not supported as a context; use a stage of one Dockerfile");
                }
                format!("--build-context={name}={}", place(&value, &text).display())
            })),
            ("secrets", ..) => value.items().iter().for_each(|item| add_secret(item, secrets, &mut build)),
            _ => value.unsupported(),
        }
    }
    let dir = if build.context.is_absolute() { build.context.clone() } else { PathBuf::new() };
    let default = || {
        if dir.join("dockerfile").exists() && !dir.join("Dockerfile").exists() { "dockerfile" } else { "Dockerfile" }
    };
    build.dockerfile = dir.join(dockerfile.as_deref().unwrap_or_else(default));
    build
}

fn add_secret(item: &Field<'_>, secrets: Option<&Field<'_>>, build: &mut Build) {
    let key = item.get("source").as_ref().unwrap_or(item).text().unwrap_or_default();
    let id = item.get("target").and_then(|target| target.text()).unwrap_or_else(|| key.clone());
    let declared = secrets.and_then(|secrets| secrets.get(&key));
    let source = |kind: &str| declared.as_ref()?.get(kind).and_then(|field| Some((field.text()?, field)));
    let source = match (source("file"), source("environment")) {
        (Some((path, field)), _) => format!("src={}", field.resolve(&path).display()),
        (_, Some((name, field))) => {
            build.secrets.extend(field.origin().variables.get(&name).map(|value| (name.clone(), value.clone())));
            format!("env={name}")
        }
        _ => return item.error(format!("declare the secret {key:?} at the top level, with `file` or `environment`")),
    };
    build.options.push(format!("--secret=id={id},{source}"));
}
