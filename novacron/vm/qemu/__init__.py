"""One QEMU process: its command line, its launcher, its monitor and its guest agent."""
