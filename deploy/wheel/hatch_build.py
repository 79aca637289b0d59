"""Tags the wheel for this machine's platform and for any Python, because it contains only a native program."""

import sysconfig

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class PlatformTagHook(BuildHookInterface):
    def initialize(self, version, build_data):
        # The program uses the system's OpenSSL, which a manylinux tag would rule out.
        build_data["tag"] = "py3-none-" + sysconfig.get_platform().replace("-", "_")
        build_data["pure_python"] = False
