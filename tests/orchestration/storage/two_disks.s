# A guest in one boot sector that writes 1, 2, 3 and so on to the second sector of two disks: each number to the first
# disk, and once that has it, to the second. So at any instant the first disk has the second's number, or the next one.
        .code16
        .set    NUMBER, 0x8000

        xor     %ax, %ax
        mov     %ax, %ds
        mov     %ax, %es
        mov     %ax, %ss
        mov     $0x7000, %sp
        movl    $0, NUMBER
        mov     $0x34, %al              # 100 timer interrupts a second
        out     %al, $0x43
        mov     $11932, %ax
        out     %al, $0x40
        mov     %ah, %al
        out     %al, $0x40

count:  incl    NUMBER
        mov     $0x80, %dx
        call    write
        mov     $0x81, %dx
        call    write
        sti
        hlt
        jmp     count

write:  mov     $0x0301, %ax            # one sector, to the disk in %dl
        mov     $2, %cx
        mov     $NUMBER, %bx
        int     $0x13
        jc      failed
        ret
failed: hlt                             # The numbers end, which the test notices.
        jmp     failed

        .org    510
        .word   0xaa55
