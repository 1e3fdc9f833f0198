//! Standalone `nodetool` executable.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    dunlin_nodetool::main(std::env::args_os().collect())
}
