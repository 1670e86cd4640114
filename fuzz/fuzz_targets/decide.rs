#![no_main]
libfuzzer_sys::fuzz_target!(|data: &[u8]| corduroy_runtime::testing::fuzz::decide(data));
