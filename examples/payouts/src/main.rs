fn main() -> std::process::ExitCode {
    payouts::app().main()
}
