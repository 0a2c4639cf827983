//! Loads Compose files with all that they include and extend, and replaces their variables.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::dotenv::Reader;
use crate::merge::{finish, merge};
use crate::node::{Budget, Error, Node, Origin, Tag, Value, Variables};
use crate::template::substitute;
use crate::{text, yaml};

/// Maximum number of times that a project reads a Compose file.
const MAX_FILES: usize = 500;
/// Maximum length of a chain of `include` and `extends`.
const MAX_CHAIN: usize = 32;
/// The sections that an included file contributes.
const SECTIONS: [&str; 5] = ["services", "volumes", "networks", "secrets", "configs"];

pub struct Loader {
    /// Names of files are shown relative to this directory.
    working_dir: PathBuf,
    pub missing: BTreeSet<String>,
    pub omitted: Vec<(String, Node)>,
    budget: Budget,
    files_left: usize,
    /// The files that are being included, and the services that are being extended.
    chain: Vec<(PathBuf, String)>,
}

impl Loader {
    pub fn new(working_dir: &Path) -> Self {
        let (missing, omitted, chain) = Default::default();
        Self {
            working_dir: working_dir.to_owned(),
            missing,
            omitted,
            budget: Budget::new(),
            files_left: MAX_FILES,
            chain,
        }
    }

    pub fn shown(&self, path: &Path) -> String {
        path.strip_prefix(&self.working_dir).unwrap_or(path).display().to_string()
    }

    /// Adds the variables of files, except those that are set.
    pub fn add_variables(&mut self, variables: &mut Variables, files: &[PathBuf]) -> Result<(), Error> {
        let outer = |name: &str| variables.get(name).map(String::as_str);
        let mut reader = Reader::new(&outer);
        files.iter().try_for_each(|file| reader.read_file(file, &self.shown(file), false))?;
        let Reader { variables: mut read, mut missing, .. } = reader;
        self.missing.append(&mut missing);
        read.append(variables);
        *variables = read;
        Ok(())
    }

    /// Merges the documents of a file into those that came before.
    pub fn add_file(&mut self, root: &mut Option<Node>, text: &str, origin: Origin) -> Result<(), Error> {
        for mut document in self.documents(text, origin)? {
            if let Some(included) = document.remove("include") {
                included.items().iter().try_for_each(|item| self.include(item, &mut document))?;
            }
            if let Some(services) = document.get_mut("services") {
                let names: Vec<String> = services.entries().iter().map(|(name, _)| name.clone()).collect();
                names.iter().try_for_each(|name| self.extend(services, name))?;
            }
            match root {
                Some(root) => merge(root, document, &[])?,
                None => *root = Some(document),
            }
        }
        Ok(())
    }

    fn documents(&mut self, text: &str, origin: Origin) -> Result<Vec<Node>, Error> {
        let mut documents = yaml::parse_within(text, &Rc::new(origin), &mut self.budget)?;
        for document in &mut documents {
            if !matches!(document.value, Value::Mapping(_)) {
                return Err(document.error("expected a mapping with the key `services`"));
            }
            self.interpolate(document)?;
        }
        Ok(documents)
    }

    fn interpolate(&mut self, node: &mut Node) -> Result<(), Error> {
        match &mut node.value {
            _ if node.tag == Tag::Reset => Ok(()),
            Value::Text(text) if text.contains('$') => {
                let lookup = |name: &str| node.position.origin.variables.get(name).map(String::as_str);
                *text = substitute(text, &lookup, &mut self.missing)
                    .map_err(|problem| Error::at(&node.position, problem))?;
                node.is_plain = false;
                self.budget.take(text.len(), &node.position)
            }
            Value::List(items) => items.iter_mut().try_for_each(|item| self.interpolate(item)),
            Value::Mapping(entries) => entries.iter_mut().try_for_each(|(_, value)| self.interpolate(value)),
            Value::Null | Value::Text(_) => Ok(()),
        }
    }

    /// Returns the path and the text of a file that another one names.
    fn read(&mut self, reference: &Node) -> Result<(PathBuf, String), Error> {
        let path = path_of(reference)?;
        let too_many = || reference.error(format!("a project can include and extend files {MAX_FILES} times"));
        self.files_left = self.files_left.checked_sub(1).ok_or_else(too_many)?;
        let text =
            text::read_file(&path).map_err(|error| reference.error(format!("{}: {error}", self.shown(&path))))?;
        Ok((path, text))
    }

    fn enter(&mut self, reference: &Node, file: &Path, service: &str) -> Result<(), Error> {
        let link = (file.canonicalize().unwrap_or_else(|_| file.to_owned()), service.to_owned());
        if self.chain.contains(&link) {
            return Err(reference.error("is circular: it leads back to this place; remove one of the references"));
        }
        if self.chain.len() == MAX_CHAIN {
            return Err(reference.error(format!("a chain of include and extends can have {MAX_CHAIN} steps")));
        }
        self.chain.push(link);
        Ok(())
    }

    /// Adds an included project, which has its own directory and variables, to a document.
    fn include(&mut self, item: &Node, document: &mut Node) -> Result<(), Error> {
        let files = item.get("path").unwrap_or(item).items();
        let first = path_of(files.first().unwrap_or(item))?;
        let dir = item.get("project_directory").map(path_of).transpose()?.unwrap_or_else(|| parent(&first));
        let env_files = match item.get("env_file") {
            Some(listed) => listed.items().iter().map(path_of).collect::<Result<_, _>>()?,
            None => Vec::from_iter(Some(dir.join(".env")).filter(|file| file.is_file())),
        };
        let mut variables = Variables::clone(&item.position.origin.variables);
        self.add_variables(&mut variables, &env_files)?;
        self.budget.take(variables.iter().map(|(key, value)| key.len() + value.len()).sum(), &item.position)?;
        let (variables, mut root) = (Rc::new(variables), None);
        for file in files {
            let (path, text) = self.read(file)?;
            self.enter(file, &path, "")?;
            let (name, variables) = (self.shown(&path), variables.clone());
            self.add_file(&mut root, &text, Origin { name, dir: dir.clone(), project_dir: dir.clone(), variables })?;
            self.chain.pop();
        }
        let Some(mut included) = root else { return Ok(()) };
        finish(&mut included, &[]);
        let sections = SECTIONS.iter().filter_map(|name| Some(((*name).to_owned(), included.remove(name)?))).collect();
        self.omitted.extend_from_slice(included.entries());
        let own = std::mem::replace(document, document.with(Value::Mapping(sections)));
        merge(document, own, &[])
    }

    /// Resolves `extends` of one of the services.
    fn extend(&mut self, services: &mut Node, name: &str) -> Result<(), Error> {
        let Some(extends) = services.get(name).and_then(|service| service.get("extends")).cloned() else {
            return Ok(());
        };
        let wanted = extends.get("service").unwrap_or(&extends).text();
        let wanted = wanted.ok_or_else(|| extends.error("extends: expected a name, or `service` and `file`"))?;
        let own = extends.position.origin.clone();
        self.enter(&extends, &self.working_dir.join(&own.name), name)?;
        let mut others = None;
        if let Some(file) = extends.get("file") {
            let (path, text) = self.read(file)?;
            let (project_dir, variables) = (own.project_dir.clone(), own.variables.clone());
            let origin = Origin { name: self.shown(&path), dir: parent(&path), project_dir, variables };
            let found = self.documents(&text, origin)?.iter_mut().find_map(|document| document.remove("services"));
            others = Some(found.ok_or_else(|| file.error("extends: the file has no services"))?);
        }
        let source = others.as_mut().unwrap_or(services);
        self.extend(source, wanted)?;
        self.chain.pop();
        let mut base = source
            .get(wanted)
            .ok_or_else(|| extends.error(format!("extends: there is no service {wanted:?}")))?
            .clone();
        self.budget.take(base.bytes(), &extends.position)?;
        finish(&mut base, &[]);
        let Some(service) = services.get_mut(name) else { return Ok(()) };
        service.remove("extends");
        base.position = service.position.clone();
        let (tag, own) = (service.tag, std::mem::replace(service, base));
        merge(service, Node { tag: Tag::Merge, ..own }, &["services", name])?;
        service.tag = tag;
        Ok(())
    }
}

fn path_of(node: &Node) -> Result<PathBuf, Error> {
    let path = node.text().filter(|text| !text.contains("://"));
    let path = path.ok_or_else(|| node.error("expected the path of a local file; download a remote one first"))?;
    Ok(clean_path(&node.position.origin.dir.join(path)))
}

pub fn parent(file: &Path) -> PathBuf {
    file.parent().unwrap_or(file).to_owned()
}

/// Removes `.` and `..` from an absolute path, without following links.
pub fn clean_path(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for part in path.components() {
        match part {
            std::path::Component::ParentDir => drop(clean.pop()),
            part => clean.push(part),
        }
    }
    clean
}
