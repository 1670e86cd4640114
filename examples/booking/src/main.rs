fn main() -> std::process::ExitCode {
    booking::app(booking::seats::Seats { refunds: true }).main()
}
