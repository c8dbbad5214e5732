"""Where Proxmox VE puts a VM's NICs, which decides their names in a Linux guest."""


def bridges(is_q35):
    """Return QEMU's options for the buses. On q35, pci.0 becomes the guest's bus 6."""
    if not is_q35:
        devices = ["pci-bridge,id=pci.1,chassis_nr=1,bus=pci.0,addr=1e"]
    else:
        devices = [
            *(
                f"pcie-root-port,id=port{n},chassis={n + 1},bus=pcie.0,addr=1c.{n},multifunction=on"
                for n in range(4)
            ),
            "i82801b11-bridge,id=dmi,bus=pcie.0,addr=1e",
            *(f"pci-bridge,id=pci.{n},chassis_nr={n + 1},bus=dmi,addr={n + 1}" for n in range(4)),
        ]
    return [word for device in devices for word in ("-device", device)]


def nic_address(number):
    """Return the properties that place net0, net1 and so on."""
    bus, slot = (0, 18 + number) if number < 6 else (1, number - 5)
    return f"bus=pci.{bus},addr={slot:x}"
