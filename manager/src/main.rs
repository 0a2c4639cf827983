//! goat-manager.

/// glibc's allocator took a tenth of the processor time under load (docs/benchmarks.md).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    #[cfg(debug_assertions)]
    if std::env::var_os("GOAT_ACT_AS_NEXT_VERSION").is_some() {
        goat_core::codec::act_as_next_version();
    }
    goat_manager::cli::main()
}
