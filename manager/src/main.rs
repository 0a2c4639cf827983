//! goat-manager.

fn main() -> std::process::ExitCode {
    goat_manager::cli::main()
}
