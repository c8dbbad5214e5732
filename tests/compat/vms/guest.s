# A guest in one boot sector. At boot it adds one to the number in the second sector of each of its disks. It adds one to
# a counter in its TPM too. From then on it prints "#TICKS FIRST SECOND TPM" in octal: a counter that lives only in memory,
# the numbers as it reads them from its first two disks just then, and the TPM's counter (0 where there is no such device).
        .code16
        .set    NUMBER, 0x8000
        .set    ORIGIN, 0x7c00
        .set    RESPONSE, 0x9000
        .set    COUNTER, RESPONSE + 27  # its lowest byte, in the response to TPM2_NV_Read
        .set    READ, 0x0201
        .set    WRITE, 0x0301
        .set    SERIAL, 0x3f8

start:  xor     %ax, %ax
        mov     %ax, %ds
        mov     %ax, %es
        mov     %ax, %ss
        mov     $0x7000, %sp
        mov     $0x80, %dx
        call    count_boot
        mov     $0x81, %dx
        call    count_boot
        movw    $0, COUNTER
        mov     $ORIGIN + define - start, %di
        call    tpm                     # fails harmlessly after the first boot
        mov     $ORIGIN + increment - start, %di
        call    tpm
        mov     $ORIGIN + fetch - start, %di
        call    tpm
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
        mov     $32, %al
        call    print
        movzbw  COUNTER, %bx
        call    print_number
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

tpm:    mov     $0xbb02, %ax            # the BIOS's TCG_PassThroughToTPM, for the command at %di
        mov     $0x41504354, %ebx       # "TCPA"
        xor     %ecx, %ecx
        xor     %edx, %edx
        mov     $RESPONSE, %si
        int     $0x1a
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

        .macro  command code, bytes
        .word   8 + \bytes, 0, 128, 0   # for the BIOS: the sizes of its input and output
        .byte   0x80, 2, 0, 0, 0, \bytes, 0, 0, 1, \code
        .byte   0x40, 0, 0, 1           # by the owner
        .endm
        .macro  index
        .byte   1, 0x50, 0, 0x16
        .endm
        .macro  empty_password
        .byte   0, 0, 0, 9, 0x40, 0, 0, 9, 0, 0, 0, 0, 0
        .endm

define: command 0x2a, 45                # TPM2_NV_DefineSpace
        empty_password
        .byte   0, 0, 0, 14
        index
        .byte   0, 11, 0, 2, 0, 0x12, 0, 0, 0, 8        # a counter that the owner reads and writes
increment:
        command 0x34, 31                # TPM2_NV_Increment
        index
        empty_password
fetch:  command 0x4e, 35                # TPM2_NV_Read
        index
        empty_password
        .byte   0, 8, 0, 0

        .org    510
        .word   0xaa55
