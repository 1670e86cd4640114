//! Compares methods to write a batch durably into a file. `docs/internals/design.md` says which one the WAL uses, and why.
//!
//! A sample writes batches of one size into a new file per writer. Like in the write-ahead log, each batch starts at
//! the byte where the last one ended, and is durable before the next one starts. The methods alternate for several
//! rounds, so that all see the same load of the machine. Compare p10 and the CPU time per KiB in the better rounds:
//! other work on the machine shows in p50 and p99 first. Ratios are relative to the first method.
//!
//! ```text
//! cargo bench -p benches --features micro --bench disk                  # all sizes, about two minutes
//! cargo bench -p benches --features micro --bench disk -- 65536 1       # batches of 64 KiB, one writer
//! ```
//!
//! The files are in `CARGO_TARGET_TMPDIR`, below `target/`. Set `CORDUROY_BENCH_DIR` to use another directory.
#[cfg(target_os = "linux")]
mod methods {
    use corduroy_benches::value;
    use rustix::{
        fs::{Advice, FallocateFlags, OFlags, fadvise, fallocate},
        io::{Errno, ReadWriteFlags},
    };
    use std::{
        fs::{File, OpenOptions},
        io::{self, IoSlice},
        num::NonZeroU64,
        os::unix::fs::{FileExt as _, OpenOptionsExt as _},
        path::{Path, PathBuf},
        sync::Barrier,
        thread,
        time::{Duration, Instant},
    };

    /// Alignment of offset, length and memory of direct writes. Bytes.
    const BLOCK: usize = 4096;
    /// Maximum duration of a sample.
    const ROUND_TIME: Duration = Duration::from_millis(120);
    /// Maximum bytes per writer in a sample.
    const ROUND_BYTES: u64 = 32 << 20;
    /// Samples per method.
    const ROUNDS: usize = 7;
    /// Bytes added to each batch. Frames end at a multiple of 8, so batches rarely end at a block boundary.
    const UNALIGNED: usize = 40;
    /// `RWF_DONTCACHE`: drop the pages from the page cache after writing.
    const DONTCACHE: ReadWriteFlags = ReadWriteFlags::from_bits_retain(0x80);

    /// A method to write durably.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    struct WriteMethod {
        name: &'static str,
        /// Write and sync zeros before the first batch. Otherwise only reserve the space.
        zeroed: bool,
        /// Bypass the page cache (`O_DIRECT`), and sync with each write (`O_DSYNC`).
        direct: bool,
        /// Flags of each write.
        flags: ReadWriteFlags,
        /// Call `fdatasync` after each write.
        sync: bool,
        /// Number of bytes before the end of the file to keep in the page cache. `None`: keep everything.
        keep: Option<u64>,
    }

    const RESERVED: WriteMethod = WriteMethod {
        name: "reserved, fdatasync",
        zeroed: false,
        direct: false,
        flags: ReadWriteFlags::empty(),
        sync: true,
        keep: None,
    };
    const ZEROED: WriteMethod = WriteMethod { name: "zeroed, fdatasync", zeroed: true, ..RESERVED };

    const METHODS: [WriteMethod; 9] = [
        RESERVED,
        WriteMethod { name: "reserved, RWF_DSYNC", flags: ReadWriteFlags::DSYNC, sync: false, ..RESERVED },
        WriteMethod { name: "reserved, keeps 4 MiB", keep: Some(4 << 20), ..RESERVED },
        WriteMethod { name: "reserved, keeps 16 MiB", keep: Some(16 << 20), ..RESERVED },
        WriteMethod { name: "reserved, RWF_DONTCACHE", flags: DONTCACHE, ..RESERVED },
        WriteMethod { name: "reserved, direct", direct: true, sync: false, ..RESERVED },
        ZEROED,
        WriteMethod { name: "zeroed, RWF_DSYNC", flags: ReadWriteFlags::DSYNC, sync: false, ..ZEROED },
        WriteMethod { name: "zeroed, direct", direct: true, sync: false, ..ZEROED },
    ];

    /// The result of one sample.
    struct Sample {
        bytes: u64,
        /// CPU time of all writers.
        cpu_time: Duration,
        latencies: Vec<Duration>,
    }

    pub(super) fn main() {
        let numbers: Vec<usize> = std::env::args().skip(1).filter_map(|word| word.parse().ok()).collect();
        let sizes = numbers.first().map_or(vec![4 << 10, 64 << 10, 1 << 20, 4 << 20], |&size| vec![size]);
        let writers = numbers.get(1).map_or(vec![1, 3], |&count| vec![count]);
        let place = std::env::var_os("CORDUROY_BENCH_DIR").unwrap_or_else(|| env!("CARGO_TARGET_TMPDIR").into());
        let dir = tempfile::tempdir_in(place).expect("cannot create a directory");
        for &count in &writers {
            for &size in &sizes {
                compare(dir.path(), size, count);
            }
        }
    }

    /// Compares all methods with one batch size and one number of writers.
    fn compare(dir: &Path, size: usize, writers: usize) {
        println!("\n{writers} writer(s), batches of {} KiB", size >> 10);
        println!(
            "{:26} {:>8} {:>8} {:>8} {:>10} {:>6} {:>8} {:>6}",
            "", "p10 us", "p50 us", "p99 us", "at p10", "ratio", "ns/KiB", "ratio"
        );
        let mut samples: Vec<Vec<Sample>> = METHODS.iter().map(|_| Vec::new()).collect();
        for _ in 0..ROUNDS {
            for (method, samples) in METHODS.iter().zip(&mut samples) {
                match measure(dir, *method, size, writers) {
                    Ok(sample) => samples.push(sample),
                    Err(error) if refused(&error) => {}
                    Err(error) => panic!("{}: {error}", method.name),
                }
            }
        }
        let mut first = None;
        for (method, samples) in METHODS.iter().zip(&samples) {
            if samples.is_empty() {
                println!("{:26} not supported by this kernel or file system", method.name);
                continue;
            }
            let latencies: Vec<f64> =
                samples.iter().flat_map(|sample| &sample.latencies).map(|took| took.as_secs_f64() * 1e6).collect();
            let cost = |sample: &Sample| sample.cpu_time.as_secs_f64() * 1e9 / (sample.bytes as f64 / 1024.0);
            let p10 = percentile(&latencies, 10);
            let cost = percentile(&samples.iter().map(cost).collect::<Vec<_>>(), 25);
            let (first_p10, first_cost) = *first.get_or_insert((p10, cost));
            println!(
                "{:26} {p10:8.0} {:8.0} {:8.0} {:5.0} MB/s {:6.2} {cost:8.0} {:6.2}",
                method.name,
                percentile(&latencies, 50),
                percentile(&latencies, 99),
                (size * writers) as f64 / p10,
                p10 / first_p10,
                cost / first_cost,
            );
        }
    }

    /// Whether the kernel or the file system does not support a method.
    fn refused(error: &io::Error) -> bool {
        [Errno::OPNOTSUPP, Errno::INVAL, Errno::NOSYS]
            .into_iter()
            .any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
    }

    fn percentile(values: &[f64], percent: usize) -> f64 {
        let mut values = values.to_vec();
        values.sort_unstable_by(f64::total_cmp);
        values[(values.len() - 1) * percent / 100]
    }

    /// Takes one sample with concurrent writers.
    fn measure(dir: &Path, method: WriteMethod, size: usize, writers: usize) -> io::Result<Sample> {
        let batch = value(size as u64, size + UNALIGNED);
        let paths: Vec<PathBuf> = (0..writers).map(|writer| dir.join(format!("{writer}"))).collect();
        let files = paths.iter().map(|path| prepare(path, method)).collect::<io::Result<Vec<_>>>()?;
        let start = Barrier::new(writers);
        let results: Vec<io::Result<Sample>> = thread::scope(|scope| {
            let write = |file| scope.spawn(|| write_for_one_round(file, method, &batch, &start));
            let running: Vec<_> = files.into_iter().map(write).collect();
            running.into_iter().map(|writer| writer.join().expect("a writer does not panic")).collect()
        });
        for path in paths {
            std::fs::remove_file(path)?;
        }
        let mut all = Sample { bytes: 0, cpu_time: Duration::ZERO, latencies: Vec::new() };
        for one in results {
            let one = one?;
            all.bytes += one.bytes;
            all.cpu_time += one.cpu_time;
            all.latencies.extend(one.latencies);
        }
        Ok(all)
    }

    /// Creates a file with enough space for one sample.
    fn prepare(path: &Path, method: WriteMethod) -> io::Result<File> {
        let room = ROUND_BYTES + (8 << 20);
        let _ = std::fs::remove_file(path);
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        fallocate(&file, FallocateFlags::empty(), 0, room)?;
        if method.zeroed {
            let zeros = vec![0; 1 << 20];
            for at in (0..room).step_by(zeros.len()) {
                file.write_all_at(&zeros, at)?;
            }
        }
        file.sync_all()?;
        if !method.direct {
            return Ok(file);
        }
        let flags = (OFlags::DIRECT | OFlags::DSYNC).bits();
        OpenOptions::new().read(true).write(true).custom_flags(flags as i32).open(path)
    }

    fn write_for_one_round(file: File, method: WriteMethod, batch: &[u8], start: &Barrier) -> io::Result<Sample> {
        let mut writer = Writer { file, method, end: 0, dropped: 0, memory: vec![0; batch.len() + 3 * BLOCK] };
        start.wait();
        let began = Instant::now();
        let cpu_before = cpu_time();
        let mut bytes = 0;
        let mut latencies = Vec::new();
        while began.elapsed() < ROUND_TIME && bytes + (batch.len() as u64) < ROUND_BYTES {
            let before = Instant::now();
            writer.append(batch)?;
            latencies.push(before.elapsed());
            bytes += batch.len() as u64;
        }
        Ok(Sample { bytes, cpu_time: cpu_time().saturating_sub(cpu_before), latencies })
    }

    struct Writer {
        file: File,
        method: WriteMethod,
        end: u64,
        dropped: u64,
        /// Buffer for direct writes: a batch, the blocks that it shares with its neighbours, and space for alignment.
        memory: Vec<u8>,
    }

    impl Writer {
        /// Appends a batch. It is durable when this returns.
        fn append(&mut self, batch: &[u8]) -> io::Result<()> {
            if self.method.direct {
                self.append_direct(batch)?
            } else {
                self.append_cached(batch)?
            }
            if self.method.sync {
                self.file.sync_data()?;
            }
            if let Some(keep) = self.method.keep {
                self.drop_cached(keep)?;
            }
            Ok(())
        }

        fn append_cached(&mut self, mut batch: &[u8]) -> io::Result<()> {
            while !batch.is_empty() {
                let written = rustix::io::pwritev2(&self.file, &[IoSlice::new(batch)], self.end, self.method.flags)?;
                self.end += written as u64;
                batch = &batch[written..];
            }
            Ok(())
        }

        /// Writes whole blocks. The block in which the last batch ended is written again, with its old bytes.
        fn append_direct(&mut self, batch: &[u8]) -> io::Result<()> {
            let begin = self.memory.as_ptr().align_offset(BLOCK);
            let memory = &mut self.memory[begin..];
            let kept = self.end as usize % BLOCK;
            let used = kept + batch.len();
            let whole = used.next_multiple_of(BLOCK);
            memory[kept..used].copy_from_slice(batch);
            memory[used..whole].fill(0);
            self.file.write_all_at(&memory[..whole], self.end - kept as u64)?;
            self.end += batch.len() as u64;
            let tail = used - used % BLOCK;
            memory.copy_within(tail..used, 0);
            Ok(())
        }

        fn drop_cached(&mut self, keep: u64) -> io::Result<()> {
            let upto = self.end.saturating_sub(keep) / (1 << 20) * (1 << 20);
            if let Some(len) = NonZeroU64::new(upto - self.dropped) {
                fadvise(&self.file, self.dropped, Some(len), Advice::DontNeed)?;
                self.dropped = upto;
            }
            Ok(())
        }
    }

    /// Returns the CPU time of this thread so far, in user and kernel mode.
    fn cpu_time() -> Duration {
        let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        let nanoseconds = text.split(' ').next().and_then(|word| word.parse().ok());
        Duration::from_nanos(nanoseconds.unwrap_or_default())
    }
}

#[cfg(target_os = "linux")]
fn main() {
    methods::main();
}

#[cfg(not(target_os = "linux"))]
fn main() {
    println!("this benchmark compares methods that exist only on Linux");
}
