//! Makes jemalloc the allocator of a program: `use pinfold_allocator as _;`. Its settings are in `settings.c`.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
