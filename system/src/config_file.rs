//! Reads config files, with error messages that name the remedy.
//!
//! An annotated config file lists every option as `#key = value` (no space after `#`). The value is the default, unless
//! the comment above it contains `Example:`. [`AnnotatedConfig::verify`] checks that a program's file follows these
//! rules.

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

/// A config file that cannot be used. The message names the remedy.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "cannot read the config file {path}: {source}; pass another file with --config, or omit --config and use flags"
    )]
    Read { path: PathBuf, source: std::io::Error },
    #[error("config file {path}: {source}correct or remove that line")]
    Parse { path: PathBuf, source: Box<toml::de::Error> },
}

/// Reads a config file. Unknown keys are errors if `T` denies unknown fields.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<T, Error> {
    let text = std::fs::read_to_string(path).map_err(|source| Error::Read { path: path.to_owned(), source })?;
    toml::from_str(&text).map_err(|source| Error::Parse { path: path.to_owned(), source: Box::new(source) })
}

/// Completes the options from flags and the environment with those of a config file, if there is one.
pub fn layer<T: DeserializeOwned + conflate::Merge>(mut options: T, file: Option<&Path>) -> Result<T, Error> {
    if let Some(path) = file {
        options.merge(read(path)?);
    }
    Ok(options)
}

/// A parsed annotated config file.
#[derive(Debug, Default)]
pub struct AnnotatedConfig {
    /// All options, including those that are commented out.
    pub all_options: String,
    /// All options except examples, that is, the defaults.
    pub defaults: String,
    /// Options without a comment.
    pub undocumented: BTreeSet<String>,
}

impl AnnotatedConfig {
    pub fn new(text: &str) -> Self {
        let mut file = Self::default();
        let (mut is_documented, mut is_example) = (false, false);
        for line in text.lines() {
            let commented = line.strip_prefix('#');
            let option = commented.unwrap_or(line);
            if option.is_empty() {
                (is_documented, is_example) = (false, false);
            } else if commented.is_some() && option.starts_with(' ') {
                (is_documented, is_example) = (true, is_example || option.contains("Example:"));
            } else {
                file.all_options.push_str(&format!("{option}\n"));
                if !is_example {
                    file.defaults.push_str(&format!("{option}\n"));
                }
                if !is_documented {
                    file.undocumented.insert(option.to_owned());
                }
            }
        }
        file
    }

    /// Returns the names of all options.
    pub fn keys(&self) -> BTreeSet<String> {
        let table: toml::Table = self.all_options.parse().unwrap_or_else(|error| panic!("{error}{}", self.all_options));
        table.keys().cloned().collect()
    }

    /// For the tests of a program: checks that its file at `path` lists every option with a comment and the correct
    /// default, and that the file as installed sets no options other than `required`.
    ///
    /// # Panics
    /// If one of these checks fails.
    pub fn verify<Options, Config, Error>(
        path: &Path,
        required: &str,
        into_config: impl Fn(Options) -> Result<Config, Error>,
    ) where
        Options: clap::Args + DeserializeOwned,
        Config: Debug,
        Error: Display,
    {
        let text = std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let file = Self::new(&text);
        let command = Options::augment_args(clap::Command::new("options"));
        let options: BTreeSet<_> = command.get_arguments().map(|argument| argument.get_id().to_string()).collect();
        assert_eq!(file.keys(), options, "the options in the file differ from the program's options");
        assert_eq!(file.undocumented, BTreeSet::new(), "some options have no comment");
        let config = |text: &str| {
            let options = toml::from_str(text).unwrap_or_else(|error| panic!("{error}"));
            into_config(options).map_or_else(|error| panic!("{error}"), |config| format!("{config:#?}"))
        };
        config(&file.all_options);
        assert_eq!(
            config(&file.defaults),
            config(required),
            "the defaults in the file differ from the program's defaults"
        );
        assert_eq!(config(&text), config(required), "the installed file changes a default");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_and_examples_are_distinguished() {
        let file = AnnotatedConfig::new("# A file.\n\n# One.\n#one = 1\n\n# Two. Example:\n#two = 2\n\nthree = 3\n");
        assert_eq!(file.all_options, "one = 1\ntwo = 2\nthree = 3\n");
        assert_eq!(file.defaults, "one = 1\nthree = 3\n");
        assert_eq!(file.undocumented, ["three = 3".to_owned()].into());
        assert_eq!(file.keys(), ["one", "two", "three"].map(str::to_owned).into());
    }

    #[test]
    fn an_error_names_the_position_and_the_remedy() {
        #[derive(Debug, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Options {
            #[allow(dead_code)]
            port: Option<u16>,
        }
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.toml");
        let error_for = |text: &str| {
            std::fs::write(&path, text).expect("written");
            read::<Options>(&path)
                .expect_err("the file is invalid")
                .to_string()
                .replace(&path.display().to_string(), "FILE")
        };
        let unknown = error_for("\nprot = 1\n");
        assert!(unknown.starts_with("config file FILE: TOML parse error at line 2, column 1\n"), "{unknown}");
        assert!(unknown.ends_with("unknown field `prot`, expected `port`\ncorrect or remove that line"), "{unknown}");
        let kind = error_for("port = \"x\"\n");
        assert!(kind.contains("invalid type: string \"x\", expected u16\ncorrect or remove that line"), "{kind}");
        let missing = read::<Options>(Path::new("/nowhere/x.toml")).expect_err("the file does not exist").to_string();
        assert!(missing.starts_with("cannot read the config file /nowhere/x.toml: No such file"), "{missing}");
        assert!(missing.ends_with("pass another file with --config, or omit --config and use flags"), "{missing}");
    }
}
