//! goat-manager.

/// glibc's allocator took a tenth of the processor time under load (docs/benchmarks.md).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    goat_manager::cli::main()
}
