/* Returns each datagram on UDP port 7 to its sender; busybox has no such server. */
#include <netinet/in.h>
#include <stdio.h>
#include <sys/socket.h>

enum { ECHO_PORT = 7, DATAGRAM_BYTES = 65536 };

int main(void)
{
    static char datagram[DATAGRAM_BYTES];
    struct sockaddr_in6 address = {.sin6_family = AF_INET6, .sin6_port = htons(ECHO_PORT)};
    int fd = socket(AF_INET6, SOCK_DGRAM, 0);

    if (fd < 0 || bind(fd, (struct sockaddr *)&address, sizeof address) < 0) {
        perror("udp-echo");
        return 1;
    }
    for (;;) {
        socklen_t length = sizeof address;
        struct sockaddr *sender = (struct sockaddr *)&address;
        ssize_t size = recvfrom(fd, datagram, sizeof datagram, 0, sender, &length);

        if (size >= 0)
            (void)sendto(fd, datagram, (size_t)size, 0, sender, length);
    }
}
