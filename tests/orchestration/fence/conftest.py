from tests.orchestration.firmware import halting_firmware as halting_firmware
