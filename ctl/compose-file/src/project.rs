//! Finds the files, the variables, the name and the profiles of a project.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::loader::{Loader, clean_path, parent};
use crate::merge::finish;
use crate::node::{Error, Node, Origin, Variables};
use crate::template::substitute;
use crate::{text, yaml};

/// The names of a directory's Compose file, in the order in which they are looked for.
pub const FILE_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const SINGLE_FILE_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];
const OVERRIDE_NAMES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];
const NAME_VARIABLE: &str = "COMPOSE_PROJECT_NAME";

/// The command line and the environment.
#[derive(Debug, Clone, Default)]
pub struct Invocation {
    /// Absolute.
    pub working_dir: PathBuf,
    /// Files, directories that contain one, or `-` for `input`.
    pub files: Vec<PathBuf>,
    pub input: String,
    pub env_files: Vec<PathBuf>,
    pub profiles: Vec<String>,
    pub name: Option<String>,
    pub project_dir: Option<PathBuf>,
    pub environment: Variables,
    /// Selects the file and the name as GOAT did up to format 12: without override files, `COMPOSE_FILE` and
    /// `COMPOSE_PROJECT_NAME`, and at the target of a link.
    pub has_first_rules: bool,
}

#[derive(Debug)]
pub struct Project {
    /// The name as it is written in an option, a variable or a file, or that of the directory.
    pub given_name: String,
    /// The name that Compose makes of it, with which volumes and images begin.
    pub name: String,
    pub dir: PathBuf,
    /// The names of the files that were merged.
    pub files: Vec<String>,
    pub is_from_input: bool,
    pub root: Node,
    pub variables: Rc<Variables>,
    /// Variables that were used although they have no value.
    pub missing: BTreeSet<String>,
    /// The top-level keys of included files that do not enter the project, such as `name` and extensions.
    pub omitted: Vec<(String, Node)>,
    profiles: Vec<String>,
}

impl Project {
    pub fn load(invocation: &Invocation) -> Result<Self, Error> {
        let mut loader = Loader::new(&invocation.working_dir);
        let (files, dir, mut variables) = invocation.locate(&mut loader)?;
        let read = |file: &Option<PathBuf>| match file {
            None => Ok(("standard input".to_owned(), invocation.input.clone())),
            Some(path) => {
                let name = loader.shown(path);
                text::read_file(path).map_err(|error| Error::at(&name, error)).map(|text| (name, text))
            }
        };
        let texts: Vec<(String, String)> = files.iter().map(read).collect::<Result<_, _>>()?;
        let from_variable = variables.get(NAME_VARIABLE).filter(|name| !name.is_empty() && !invocation.has_first_rules);
        let given_name = (invocation.name.clone().or(from_variable.cloned()))
            .or_else(|| texts.iter().rev().find_map(|(_, text)| declared_name(text, &variables)))
            .unwrap_or_else(|| dir.file_name().unwrap_or_default().to_string_lossy().into_owned());
        let name =
            given_name.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '-'), "");
        let name = name.trim_start_matches(['_', '-']).to_owned();
        if !invocation.has_first_rules {
            variables.insert(NAME_VARIABLE.into(), name.clone());
        }
        let (variables, mut root) = (Rc::new(variables), None);
        for (name, text) in &texts {
            let origin =
                Origin { name: name.clone(), dir: dir.clone(), project_dir: dir.clone(), variables: variables.clone() };
            loader.add_file(&mut root, text, origin)?;
        }
        let is_from_input = files.contains(&None);
        let files: Vec<String> = texts.into_iter().map(|(name, _)| name).collect();
        let mut root = root.ok_or_else(|| Error::at(files.join(", "), "the file is empty"))?;
        finish(&mut root, &[]);
        let listed = variables.get("COMPOSE_PROFILES").map_or("", String::as_str).split(',');
        let profiles = match &invocation.profiles[..] {
            [] => listed.map(|profile| profile.trim().to_owned()).collect(),
            given => given.to_vec(),
        };
        let (missing, omitted) = (loader.missing, loader.omitted);
        Ok(Self { given_name, name, dir, files, is_from_input, root, variables, missing, omitted, profiles })
    }

    /// Whether a service has no profiles, or one that is selected.
    pub fn is_enabled(&self, service: &Node) -> bool {
        let own = service.get("profiles").map_or(&[][..], Node::items);
        let is_selected = |name: &str| self.profiles.iter().any(|selected| selected == name || selected == "*");
        own.is_empty() || own.iter().filter_map(Node::text).any(is_selected)
    }
}

/// Errors are left to the reading of the whole file.
fn declared_name(text: &str, variables: &Variables) -> Option<String> {
    let documents = yaml::parse(text, &Rc::default()).ok()?;
    let name = documents.iter().rev().find_map(|document| document.get("name")?.text())?;
    let lookup = |name: &str| variables.get(name).map(String::as_str);
    substitute(name, &lookup, &mut BTreeSet::new()).ok().filter(|name| !name.is_empty())
}

impl Invocation {
    fn absolute(&self, path: impl AsRef<Path>) -> PathBuf {
        clean_path(&self.working_dir.join(path))
    }

    /// Returns the files, where `None` is the input, the directory of the project, and its variables.
    fn locate(&self, loader: &mut Loader) -> Result<(Vec<Option<PathBuf>>, PathBuf, Variables), Error> {
        let mut variables = self.environment.clone();
        let listed = variables.get("COMPOSE_ENV_FILES").into_iter().flat_map(|files| files.split(','));
        let env_files: Vec<PathBuf> = match &self.env_files[..] {
            [] => listed.filter(|file| !file.is_empty()).map(|file| self.absolute(file)).collect(),
            given => given.iter().map(|file| self.absolute(file)).collect(),
        };
        loader.add_variables(&mut variables, &env_files)?;
        let is_disabled = variables
            .get("COMPOSE_DISABLE_ENV_FILE")
            .is_some_and(|value| matches!(value.to_lowercase().as_str(), "1" | "t" | "true"));
        let default = |dir: &Path| {
            Vec::from_iter(
                Some(dir.join(".env"))
                    .filter(|file| env_files.is_empty() && !is_disabled && file.exists() && !file.is_dir()),
            )
        };
        let project_dir = self.project_dir.as_ref().map(|dir| self.absolute(dir));
        let start = project_dir.as_ref().unwrap_or(&self.working_dir);
        let mut given = self.files.clone();
        let reads_start = given.is_empty() && !self.has_first_rules;
        if reads_start {
            loader.add_variables(&mut variables, &default(start))?;
            let separator =
                variables.get("COMPOSE_PATH_SEPARATOR").filter(|it| !it.is_empty()).map_or(":", String::as_str);
            let listed = variables.get("COMPOSE_FILE").into_iter().flat_map(|files| files.split(separator));
            given.extend(listed.filter(|file| !file.is_empty()).map(PathBuf::from));
        }
        if given.is_empty() {
            let has_file = |dir: &&Path| FILE_NAMES.iter().any(|name| dir.join(name).is_file());
            given.push(start.ancestors().find(has_file).unwrap_or(start).to_owned());
        }
        let mut files = Vec::new();
        for file in given {
            if file == Path::new("-") {
                files.push(None);
            } else {
                files.extend(self.files_at(self.absolute(file))?.into_iter().map(Some));
            }
        }
        let dir = project_dir.clone().or_else(|| files.iter().flatten().next().map(|file| parent(file)));
        let dir = dir.unwrap_or_else(|| self.working_dir.clone());
        if !reads_start || dir != *start {
            loader.add_variables(&mut variables, &default(&dir))?;
        }
        Ok((files, dir, variables))
    }

    /// Returns a file, or those of a directory.
    fn files_at(&self, path: PathBuf) -> Result<Vec<PathBuf>, Error> {
        let find = |names: [&str; 4]| names.iter().map(|name| path.join(name)).find(|file| file.is_file());
        let none = || {
            let problem = format!("contains no Compose file ({}); name the file with --file", FILE_NAMES.join(", "));
            Error(format!("{} {problem}", path.display()))
        };
        Ok(match (self.has_first_rules, path.is_dir()) {
            (false, false) => vec![path],
            (false, true) => [find(FILE_NAMES).ok_or_else(none)?].into_iter().chain(find(OVERRIDE_NAMES)).collect(),
            (true, is_dir) => {
                let file = if is_dir { find(SINGLE_FILE_NAMES).ok_or_else(none)? } else { path };
                vec![file.canonicalize().unwrap_or(file)]
            }
        })
    }
}
