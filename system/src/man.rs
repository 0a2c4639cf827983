//! Generates man pages from clap's definition of a program and its subcommands, with additional sections.

use std::io::{self, Write};
use std::path::Path;

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

/// A section of terms and their explanations: `FILES`, `EXIT STATUS`, `ENVIRONMENT`, `SIGNALS`.
#[derive(Debug, Clone, Copy)]
pub struct Section {
    pub heading: &'static str,
    pub terms: &'static [(&'static str, &'static str)],
}

/// The content of a program's man pages in addition to its command line.
#[derive(Debug, Clone, Copy)]
pub struct ManPages {
    /// The manual section: `1` for user commands, `8` for system administration.
    pub section_number: &'static str,
    /// Additional sections of the program's own page.
    pub sections: &'static [Section],
    /// References for the section `SEE ALSO`.
    pub see_also: &'static str,
}

/// Writes `NAME.8`, and `NAME-SUBCOMMAND.8` for each visible subcommand, into a directory.
pub fn write(mut command: Command, pages: &ManPages, dir: &Path) -> io::Result<()> {
    command = command.disable_help_subcommand(true);
    command.build();
    let name = command.get_name().to_owned();
    let version = command.get_version().unwrap_or_default().to_owned();
    write_page(&command, pages, &format!("{name} {version}"), dir)
}

fn write_page(command: &Command, pages: &ManPages, source: &str, dir: &Path) -> io::Result<()> {
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        write_page(subcommand, pages, source, dir)?;
    }
    let is_whole = command.get_display_name().is_none_or(|name| name == command.get_name());
    let page = Man::new(command.clone()).section(pages.section_number).source(source).manual("GOAT");
    let mut file = Vec::new();
    page.render_title(&mut file)?;
    page.render_name_section(&mut file)?;
    page.render_synopsis_section(&mut file)?;
    page.render_description_section(&mut file)?;
    if command.get_arguments().any(|argument| !argument.is_hide_set()) {
        page.render_options_section(&mut file)?;
    }
    if command.get_subcommands().any(|subcommand| !subcommand.is_hide_set()) {
        page.render_subcommands_section(&mut file)?;
    }
    let program = source.split(' ').next().unwrap_or_default();
    for section in pages.sections.iter().filter(|_| is_whole) {
        write_section(section, &mut file)?;
    }
    let mut end = Roff::new();
    end.control("SH", ["SEE ALSO"]);
    let above = if is_whole { String::new() } else { format!("{program}({}), ", pages.section_number) };
    end.text([roman(format!("{above}{}", pages.see_also))]);
    end.to_writer(&mut file)?;
    std::fs::File::create(dir.join(page.get_filename()))?.write_all(&file)
}

fn write_section(section: &Section, to: &mut dyn Write) -> io::Result<()> {
    let mut roff = Roff::new();
    roff.control("SH", [section.heading]);
    for (term, meaning) in section.terms {
        roff.control("TP", []);
        roff.text([bold(*term)]);
        roff.text([roman(*meaning)]);
    }
    roff.to_writer(to)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAN_PAGES: ManPages = ManPages {
        section_number: "8",
        sections: &[Section { heading: "SIGNALS", terms: &[("SIGTERM", "exits")] }],
        see_also: "other(1)",
    };

    #[test]
    fn a_program_and_each_visible_subcommand_have_a_page() {
        let dir = tempfile::tempdir().expect("a directory");
        let hidden = Command::new("secret").hide(true);
        let command = Command::new("goat-x").version("1.2.3").about("X").subcommand(hidden);
        let command = command.subcommand(Command::new("run").about("Runs").arg(clap::arg!(--fast "Runs faster")));
        write(command, &MAN_PAGES, dir.path()).expect("written");
        let entries = std::fs::read_dir(dir.path()).expect("listed");
        let mut names: Vec<_> = entries.map(|entry| entry.expect("read").file_name()).collect();
        names.sort();
        assert_eq!(names, ["goat-x-run.8", "goat-x.8"]);
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).expect("read");
        let (whole, run) = (read("goat-x.8"), read("goat-x-run.8"));
        assert!(whole.contains(".SH SIGNALS") && whole.contains("exits") && !whole.contains("secret"), "{whole}");
        assert!(run.contains("Runs faster") && !run.contains("SIGNALS"), "{run}");
        assert!(run.contains("goat\\-x(8), other(1)"), "{run}");
    }
}
