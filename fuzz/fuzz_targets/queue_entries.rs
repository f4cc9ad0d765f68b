#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| dchan::internal::fuzzing::queue_entries(data));
