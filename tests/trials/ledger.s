# A guest in one boot sector that does nothing but write: each number, with a time stamp, to the sector of that number.
# It prints both as counter.s does once the disk has them, and goes on after the last number that it finds. So when its
# storage falls silent, the request in flight is a write, and a successor writes the same sector with another stamp.
# Nothing writes that sector again, so a late write stays there to be found.
        .code16
        .set    BUFFER, 0x8000
        .set    SECTORS, 8192           # an hour of numbers
        .set    BATCH, 64               # sectors that fit into the buffer
        .set    READ, 0x4200
        .set    WRITE, 0x4300

        xor     %ax, %ax
        mov     %ax, %ds
        mov     %ax, %es
        mov     %ax, %ss
        mov     $0x7000, %sp
        xor     %edi, %edi
        mov     $SECTORS / 2, %ebp
search: add     %ebp, %edi              # by bisection
        mov     $READ, %ax
        call    sector
        cmp     BUFFER, %edi
        je      found
        sub     %ebp, %edi
found:  shr     %ebp
        jnz     search
        test    %edi, %edi
        jnz     count

        mov     $BUFFER, %di            # The first boot fills the sectors, so that no later write allocates or reads.
        mov     $BATCH * 512, %cx
        mov     $0xff, %al
        cld
        rep stosb
        mov     $1, %edi
fill:   mov     $WRITE, %ax
        mov     $BATCH, %cx
        call    disk
        add     $BATCH, %edi
        cmp     $SECTORS, %edi
        jb      fill
        xor     %edi, %edi

count:  inc     %edi
        mov     %edi, BUFFER
        rdtsc
        and     $0x3fffffff, %eax       # what ten octal digits hold
        mov     %eax, BUFFER + 4
        mov     $WRITE, %ax
        call    sector

        mov     %edi, %ebx
        mov     $35, %al
        call    print
        mov     BUFFER + 4, %ebx
        mov     $32, %al
        call    print
        mov     $10, %al
        out     %al, %dx

        sti
        mov     $8, %cx                 # ticks of 55 ms
rest:   hlt
        loop    rest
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

sector: mov     $1, %cx
disk:   pushl   $0                      # the function in %ax, on %cx sectors from %edi
        pushl   %edi
        pushl   $BUFFER
        push    %cx
        pushw   $16                     # the size of this request
        mov     %sp, %si
        mov     $0x80, %dx
        int     $0x13
        jc      failed
        add     $16, %sp
        ret
failed: mov     %edi, %ebx              # "?" and the number: the guest has got an I/O error
        mov     $63, %al
        call    print
halt:   hlt
        jmp     halt

        .org    510
        .word   0xaa55
