# A boot sector. It fills its 64 MiB of RAM, and then reads a sector in every 512 GiB of the first
# 4 TiB of its two disks through the BIOS. It tells the serial port how that went.
        .code16
        cli
        xor     %ax, %ax
        mov     %ax, %ds
        mov     %ax, %ss
        mov     $0x7000, %sp
        lgdt    gdt                     # %fs keeps its limit of 4 GiB in real mode
        mov     %cr0, %eax
        inc     %ax
        mov     %eax, %cr0
        mov     $8, %bx
        mov     %bx, %fs
        dec     %ax
        mov     %eax, %cr0
        mov     $0x100000, %ebx
fill:   lock orb $0, %fs:(%ebx)         # a write that keeps what the BIOS has there
        add     $4096, %ebx
        cmp     $0x4000000, %ebx
        jb      fill
        sti
span:   mov     $0x80, %dl
        call    read
        mov     $0x81, %dl
        call    read
        addl    $0x40000000, sector
        adcl    $0, sector + 4
        cmpl    $2, sector + 4
        jb      span
        mov     $done, %si
print:  mov     $0x3f8, %dx
        mov     $8, %cx
        rep outsb
1:      hlt
        jmp     1b

read:   mov     $0x42, %ah
        mov     $packet, %si
        int     $0x13
        mov     $failed, %si
        jc      print
        ret

done:   .ascii  "the end\n"
failed: .ascii  "failed.\n"
packet: .word   16, 1, 0x8000, 0
sector: .quad   0
gdt:    .word   15, gdt, 0, 0
        .quad   0x00cf92000000ffff
        .org    510
        .word   0xaa55
