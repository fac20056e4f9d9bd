// jemalloc reads its settings from this variable. Rust cannot export a symbol without `unsafe`.
//
// Freed memory returns to the system after one second. Only a background thread does this while a service is idle. Two
// arenas are enough, because few threads allocate at once.
const char *malloc_conf = "narenas:2,dirty_decay_ms:1000,muzzy_decay_ms:0,background_thread:true";
