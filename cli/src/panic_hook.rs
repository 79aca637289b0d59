//! Ends the process at a panic on any thread, unless a decoder of foreign input caused it.

use proto::panic_guard::is_decoding;
use std::{panic, process};

/// Installs the hook. Without it, a panic would end only its task or thread, and the node would
/// continue with a broken invariant.
pub fn install() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        // A decoder's panic becomes the reason of a refusal. Printing it would let a topic with
        // many such records flood the log.
        if !is_decoding() {
            print(info);
            process::abort();
        }
    }));
}

#[cfg(test)]
mod tests {
    use proto::panic_guard::catch_decoder_panic;
    use std::{env, os::unix::process::ExitStatusExt as _, process::Command, thread};

    const IS_CHILD: &str = "PANIC_HOOK_TEST_CHILD";
    const SIGABRT: i32 = 6;

    #[test]
    fn only_a_panic_outside_a_decoder_ends_the_process() {
        if env::var_os(IS_CHILD).is_some() {
            super::install();
            let outer = catch_decoder_panic(|| {
                catch_decoder_panic(|| panic!("inner")).unwrap_err();
                panic!("injected into a decoder")
            });
            println!("refused: {}", outer.unwrap_err());
            let _ = thread::spawn(|| {
                catch_decoder_panic(|| ()).unwrap();
                panic!("broken invariant")
            })
            .join();
            return;
        }
        let name = "panic_hook::tests::only_a_panic_outside_a_decoder_ends_the_process";
        let output = Command::new("sh")
            .args(["-c", "ulimit -c 0; exec \"$0\" --exact --nocapture \"$1\""])
            .arg(env::current_exe().unwrap())
            .arg(name)
            .env(IS_CHILD, "1")
            .output()
            .unwrap();
        assert_eq!(output.status.signal(), Some(SIGABRT), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("injected into a decoder"));
        assert!(String::from_utf8_lossy(&output.stderr).contains("broken invariant"));
    }
}
