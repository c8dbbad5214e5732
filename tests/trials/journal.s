# A guest in one boot sector that writes each number to a place of its own, so that its disk keeps growing and every
# confirmed write can be found afterwards. It prints as counter.s does, and goes on after the last number that it finds.
# Before each write it reads the previous number back, and prints "!" for "#" from the first one that is missing.
        .code16
        .set    BUFFER, 0x8000
        .set    STRIDE, 33              # sectors from one number to the next: few of them begin a block of 4 KiB
        .set    READ, 0x4200
        .set    WRITE, 0x4300

        xor     %ax, %ax
        mov     %ax, %ds
        mov     %ax, %es
        mov     %ax, %ss
        mov     $0x7000, %sp
        mov     $35, %bp
        xor     %edi, %edi
search: inc     %edi
        mov     $READ, %ax
        call    disk
        cmp     BUFFER, %edi
        je      search

count:  mov     %edi, BUFFER
        mov     $WRITE, %ax
        call    disk

        mov     %edi, %ebx
        mov     %bp, %ax
        call    print
        rdtsc
        mov     %eax, %ebx
        mov     $32, %al
        call    print
        mov     $10, %al
        out     %al, %dx

        sti
        mov     $4, %cx                 # ticks of 55 ms
rest:   hlt
        loop    rest

        movl    $0, BUFFER
        mov     $READ, %ax
        call    disk
        cmp     BUFFER, %edi
        je      next
        mov     $33, %bp
next:   inc     %edi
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

disk:   imul    $STRIDE, %edi, %ebx     # the function in %ax, on the sector of the number in %edi
        pushl   $0
        pushl   %ebx
        pushl   $BUFFER
        pushl   $0x00010010             # one sector, and the size of this request
        mov     %sp, %si
        mov     $0x80, %dx
        int     $0x13
        jc      failed
        add     $16, %sp
        ret
failed: hlt
        jmp     failed

        .org    510
        .word   0xaa55
