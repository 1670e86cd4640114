//! The program `shop`.

fn main() -> std::process::ExitCode {
    corduroy_shop::app().main()
}
