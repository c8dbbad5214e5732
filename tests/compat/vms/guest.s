# A guest in one boot sector. At boot it adds one to the number in the second sector of each of its disks. From then on
# it prints "#TICKS FIRST SECOND" in octal: a counter that lives only in memory, and the numbers as it reads them from
# its first two disks just then (0 where there is no disk).
        .code16
        .set    NUMBER, 0x8000
        .set    READ, 0x0201
        .set    WRITE, 0x0301
        .set    SERIAL, 0x3f8

        xor     %ax, %ax
        mov     %ax, %ds
        mov     %ax, %es
        mov     %ax, %ss
        mov     $0x7000, %sp
        mov     $0x80, %dx
        call    count_boot
        mov     $0x81, %dx
        call    count_boot
        xor     %bp, %bp

tick:   inc     %bp
        mov     $35, %al
        call    print
        mov     %bp, %bx
        call    print_number
        mov     $0x80, %dx
        call    print_disk
        mov     $0x81, %dx
        call    print_disk
        mov     $10, %al
        call    print
        sti
        mov     $2, %cx                 # timer interrupts, 55 ms apart
rest:   hlt
        loop    rest
        jmp     tick

count_boot:
        call    read
        incw    NUMBER
        mov     $WRITE, %ax
        jmp     disk

read:   movw    $0, NUMBER
        mov     $READ, %ax
disk:   pusha
        mov     $NUMBER, %bx
        mov     $2, %cx
        int     $0x13
        popa
        ret

print_disk:
        call    read
        mov     $32, %al
        call    print
        mov     NUMBER, %bx
print_number:                           # the lower 15 bits of %bx
        rol     $1, %bx
        mov     $5, %cx
digit:  rol     $3, %bx
        mov     %bl, %al
        and     $7, %al
        add     $48, %al
        call    print
        loop    digit
        ret

print:  mov     $SERIAL, %dx
        out     %al, %dx
        ret

        .org    510
        .word   0xaa55
