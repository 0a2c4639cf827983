//! Turns the contents of secrets and configs into what a task gets: files from templates, and variables.

use goat_core::model::template;
use goat_core::model::{Secret, ServiceFile};

use crate::task::{StartRequest, archive};

/// Limits what a template can insert by repeating a secret.
const MAX_INSERTED_BYTES: usize = 4 << 20;

/// Renders the templates and decompresses the archives among the contents, which are in the order of the spec, and adds the variables to the request.
pub(super) fn prepare(request: &mut StartRequest, contents: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, String> {
    let (spec, mut prepared) = (request.spec.clone(), Vec::new());
    request.secret_env.clear();
    for (file, content) in spec.files.iter().zip(contents) {
        let content = match file.is_template {
            true => render(request, file, text(file, content)?, contents)?.into_bytes(),
            false if file.is_archive && !request.is_seed(file) => archive::read(content)
                .and_then(archive::write)
                .map_err(|error| format!("{} {} is not a valid archive: {error}", file.kind, file.name))?,
            false => content.clone(),
        };
        if file.is_variable {
            request.secret_env.push(variable(file, &content)?);
        }
        prepared.push(content);
    }
    Ok(prepared)
}

/// Returns the name and the value of a secret variable.
pub(super) fn variable(file: &ServiceFile, content: &[u8]) -> Result<(String, Secret), String> {
    // Editors and `echo` end a file with a newline, which is not a part of the password.
    let value = text(file, content)?;
    Ok((file.target.clone(), Secret::new(value.strip_suffix('\n').unwrap_or(value).to_owned())))
}

fn text<'a>(file: &ServiceFile, content: &'a [u8]) -> Result<&'a str, String> {
    let text = std::str::from_utf8(content).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| format!("{} {} is not text, so it can only be a plain file", file.kind, file.name))
}

/// Replaces the placeholders, `{{env "KEY"}}`, `{{secret "NAME"}}` and `{{config "NAME"}}`.
fn render(request: &StartRequest, file: &ServiceFile, source: &str, contents: &[Vec<u8>]) -> Result<String, String> {
    let (env, mut inserted_bytes) = (request.environment(), 0);
    let mut problem = template::find_unknown(source).map(|name| format!("the placeholder {name} does not exist"));
    let rendered = template::replace(source, |inner| {
        let value = match inner.split_once(' ').map(|(function, name)| (function, name.trim().trim_matches('"'))) {
            _ if problem.is_some() => return None,
            Some(("env", key)) => Ok(env.get(key).cloned().unwrap_or_default()),
            Some((kind @ ("secret" | "config"), name)) => {
                let is_named =
                    |other: &ServiceFile| other.name == name || other.target.rsplit('/').next() == Some(name);
                let found = request
                    .spec
                    .files
                    .iter()
                    .zip(contents)
                    .find(|(other, _)| other.kind.as_str() == kind && is_named(other));
                let found = found.ok_or_else(|| format!("the service has no {kind} {name}; add it with --{kind}"));
                found.and_then(|(other, content)| text(other, content).map(str::to_owned))
            }
            _ => Ok(request.names().value_of(inner)?),
        };
        inserted_bytes += value.as_ref().map_or(0, String::len);
        if inserted_bytes > MAX_INSERTED_BYTES {
            problem = Some(format!("it inserts more than {MAX_INSERTED_BYTES} bytes"));
        }
        value.map_err(|error| problem = Some(error)).ok()
    });
    problem.map_or(Ok(rendered), |problem| Err(format!("template {}: {problem}", file.name)))
}
