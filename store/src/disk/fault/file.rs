//! Reads and writes of a file on the disk that injects faults.

use super::{FaultFile, State, power_loss_error};
use crate::disk::{DiskFault, DiskFile, memory::SECTOR};
use std::io;

impl FaultFile {
    fn with_state<T>(&self, action: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let state = self.state.upgrade().ok_or_else(power_loss_error)?;
        let mut state = state.lock();
        if state.process_run == self.process_run {
            action(&mut state)
        } else {
            Err(power_loss_error())
        }
    }
}

impl DiskFile for FaultFile {
    fn size_bytes(&self) -> io::Result<u64> {
        self.with_state(|state| {
            state.begin_read()?;
            Ok(state.tree.inodes[&self.inode].current.len() as u64)
        })
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.with_state(|state| {
            state.begin_read()?;
            let content = &state.tree.inodes[&self.inode].current;
            let start = usize::try_from(offset).expect("files fit into memory");
            content.read(start, buffer).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
        })
    }

    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let cached = self.with_state(|state| Ok(state.is_cached))?;
        if cached { self.read_at(offset, buffer) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.with_state(|state| {
            let fault = state.begin_change()?;
            let start = usize::try_from(offset).expect("files fit into memory");
            let added_bytes =
                (start + bytes.len()).saturating_sub(state.tree.inodes[&self.inode].current.len());
            state.check_space(added_bytes as u64)?;
            let random = proto::random::split_mix(&mut state.random_state);
            let content =
                state.tree.inodes.get_mut(&self.inode).expect("the content of open files is kept");
            match fault {
                Some(DiskFault::PowerLoss) => {
                    content.write(start, bytes);
                    Err(power_loss_error())
                }
                Some(_) => {
                    let written = (random as usize % (bytes.len() + 1)) / SECTOR * SECTOR;
                    content.write(start, &bytes[..written]);
                    Err(io::ErrorKind::WriteZero.into())
                }
                None => {
                    content.write(start, bytes);
                    Ok(())
                }
            }
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.with_state(|state| {
            state.apply_atomically(|state| {
                state
                    .tree
                    .inodes
                    .get_mut(&self.inode)
                    .expect("the content of open files is kept")
                    .sync();
                Ok(())
            })
        })
    }
}
