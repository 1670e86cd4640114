//! Measures Corduroy on this machine. Everything is in [`corduroy_benches::suite`].

/// That of the shop, whose nodes this program also runs.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    corduroy_benches::suite::main()
}
