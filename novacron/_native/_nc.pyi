# The compiled module. The headers in native/include declare its functions and structs.
from typing import Any

ffi: Any
lib: Any
