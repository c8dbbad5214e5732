# A guest in one boot sector. It reads a number from the second sector of its disk and counts on: each number is
# written there, and printed on the serial console once the disk has confirmed it. Beside the number it
# writes its identity, which is new at each boot. If it finds another one there, it prints "!" for "#".
# A time stamp follows each number: a line that a migration has copied was not said twice.
        .code16
        .set    NUMBER, 0x8000
        .set    WRITER, NUMBER + 4
        .set    READ, 0x0201
        .set    WRITE, 0x0301

        xor     %ax, %ax
        mov     %ax, %ds
        mov     %ax, %es
        mov     %ax, %ss
        mov     $0x7000, %sp
        mov     $READ, %ax
        call    disk
        rdtsc
        mov     %eax, %esi              # its identity
        mov     NUMBER, %edi
        mov     $35, %bp
count:  inc     %edi
        mov     %edi, NUMBER
        mov     %esi, WRITER
        mov     $WRITE, %ax
        call    disk

        mov     NUMBER, %ebx
        mov     %bp, %ax
        call    print
        rdtsc
        mov     %eax, %ebx
        mov     $32, %al
        call    print
        mov     $10, %al
        out     %al, %dx

        sti
        mov     $6, %cx                 # ticks of 55 ms
rest:   hlt
        loop    rest

        mov     $READ, %ax
        call    disk
        cmp     WRITER, %esi
        je      count
        mov     $33, %bp
        jmp     count

print:  mov     $0x3f8, %dx             # the character in %al, then %ebx as ten octal digits
        out     %al, %dx
        rol     $2, %ebx
        mov     $10, %cx
digit:  rol     $3, %ebx
        mov     %bl, %al
        and     $7, %al
        add     $48, %al
        out     %al, %dx
        loop    digit
        ret

disk:   mov     $NUMBER, %bx
        mov     $2, %cx
        mov     $0x80, %dx
        int     $0x13
        jc      failed
        ret
failed: hlt
        jmp     failed

        .org    510
        .word   0xaa55
