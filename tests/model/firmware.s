# Firmware that is the whole guest. It halts at once, powers off when the ACPI power button is pressed, and lets go of
# a PCI device that is unplugged. SeaBIOS and OVMF take longer to boot under emulation than a whole step may.
        .code16
        .set    PM, 0x600
        .set    GPE, 0xafe0
        .set    HOTPLUG, 0xae00
        .set    SCI_VECTOR, 0x71

        .macro  put8 port, value
        mov     $\port, %dx
        mov     $\value, %al
        out     %al, %dx
        .endm
        .macro  put16 port, value
        mov     $\port, %dx
        mov     $\value, %ax
        out     %ax, %dx
        .endm
        .macro  put32 port, value
        mov     $\port, %dx
        mov     $\value, %eax
        out     %eax, %dx
        .endm

start:  xor     %ax, %ax
        mov     %ax, %ds
        mov     %ax, %ss
        mov     $0x7000, %sp
        movw    $sci - start, SCI_VECTOR * 4
        movw    $0xf000, SCI_VECTOR * 4 + 2

        mov     $0xfee00000, %ebx       # the local APIC passes on the 8259's interrupts; TCG checks no segment limit
        movl    $0x1ff, 0xf0(%ebx)
        movl    $0x700, 0x350(%ebx)

        put32   0xcf8, 0x80000b40       # the PIIX4's power management: its ports, and on
        put32   0xcfc, PM+1
        put32   0xcf8, 0x80000b80
        put8    0xcfc, 1

        put8    0x20, 0x11              # both interrupt controllers, with IRQ 9 alone
        put8    0x21, 0x08
        put8    0x21, 0x04
        put8    0x21, 0x01
        put8    0x21, 0xfb
        put8    0xa0, 0x11
        put8    0xa1, 0x70
        put8    0xa1, 0x02
        put8    0xa1, 0x01
        put8    0xa1, 0xfd
        put8    0x4d1, 0x02             # level-triggered
        put8    0x43, 0x30              # the timer counts once, instead of waking QEMU
        put16   PM+2, 0x100             # the power button
        put8    GPE+2, 0x02             # PCI hot-plug
        sti
idle:   hlt
        jmp     idle

sci:    mov     $PM, %dx
        in      %dx, %ax
        test    $0x100, %ax
        jz      unplug
        put16   PM+4, 0x2000            # S5
unplug: put8    GPE, 0x02
        put32   HOTPLUG+0x10, 0
        mov     $HOTPLUG+4, %dx
        in      %dx, %eax
        mov     $HOTPLUG+8, %dx
        out     %eax, %dx
        put8    0xa0, 0x20
        put8    0x20, 0x20
        iret

        .org    0xfff0
        ljmp    $0xf000, $0
        .org    0x10000
