/* One TCP connection, as fast as it goes. An address is numeric; a link-local one ends with %NIC.
 */
#define _GNU_SOURCE
#include "loads.h"

#include <arpa/inet.h>
#include <err.h>
#include <net/if.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

enum { CHUNK_BYTES = 128 * KIB, MAX_WAIT_SECONDS = 300, RETRY_MICROSECONDS = 100000 };

union address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

/* Not getaddrinfo, which a static program cannot use. */
static union address parse_address(char *text, const char *port)
{
    uint16_t number = htons((uint16_t)parse_number(port, 0, UINT16_MAX));
    union address address = {.v6 = {.sin6_family = AF_INET6, .sin6_port = number}};
    char *nic = strchr(text, '%');

    if (nic != NULL) {
        *nic++ = '\0';
        address.v6.sin6_scope_id = if_nametoindex(nic);
    }
    if (inet_pton(AF_INET6, text, &address.v6.sin6_addr) == 1)
        return address;
    address.v4 = (struct sockaddr_in){.sin_family = AF_INET, .sin_port = number};
    if (inet_pton(AF_INET, text, &address.v4.sin_addr) != 1)
        errx(EXIT_USAGE, "%s is no IP address", text);
    return address;
}

/* Read to the end of the stream, and then answer with the number of bytes. */
static void drain(int connection)
{
    static char chunk[CHUNK_BYTES];
    uint64_t total = 0;

    for (ssize_t size; (size = read(connection, chunk, sizeof chunk)) > 0;)
        total += (uint64_t)size;
    (void)send(connection, &total, sizeof total, MSG_NOSIGNAL);
    close(connection);
}

int run_sink(char **arguments)
{
    union address address = parse_address(arguments[0], arguments[1]);
    socklen_t length = sizeof address;
    int listener = socket(address.any.sa_family, SOCK_STREAM, 0);

    if (listener < 0 || bind(listener, &address.any, length) != 0 || listen(listener, 1) != 0 ||
        getsockname(listener, &address.any, &length) != 0)
        err(1, "cannot listen on %s", arguments[0]);
    if (printf("%d\n", ntohs(address.v4.sin_port)) < 0 || fflush(stdout) != 0)
        return 1;
    for (;;) {
        int connection = accept(listener, NULL, NULL);

        if (connection < 0)
            err(1, "cannot accept a connection");
        drain(connection);
    }
}

/* The sink may not listen yet, and a switch may block a new port for a while. */
static int connect_to(char **arguments)
{
    union address address = parse_address(arguments[0], arguments[1]);
    double deadline = now_seconds() + (double)parse_number(arguments[2], 0, MAX_WAIT_SECONDS);

    for (int syn_retries = 1;; usleep(RETRY_MICROSECONDS)) {
        int connection = socket(address.any.sa_family, SOCK_STREAM, 0);

        (void)setsockopt(connection, IPPROTO_TCP, TCP_SYNCNT, &syn_retries, sizeof syn_retries);
        if (connect(connection, &address.any, sizeof address) == 0)
            return connection;
        if (now_seconds() > deadline)
            err(1, "cannot connect to port %s of %s", arguments[1], arguments[0]);
        close(connection);
    }
}

int run_send(char **arguments)
{
    double seconds = parse_seconds(arguments[0]);
    const char *chunk = allocate_noise(CHUNK_BYTES);
    int connection = connect_to(arguments + 1);
    double began = now_seconds();
    uint64_t sent = 0, received = 0;

    do {
        ssize_t size = send(connection, chunk, CHUNK_BYTES, MSG_NOSIGNAL);

        if (size < 0)
            err(1, "cannot send");
        sent += (uint64_t)size;
    } while (now_seconds() - began < seconds);
    /* What still waits in a buffer has not crossed the network. */
    if (shutdown(connection, SHUT_WR) != 0 ||
        recv(connection, &received, sizeof received, MSG_WAITALL) < 0)
        err(1, "cannot end the connection");
    if (received != sent)
        errx(1, "the sink has confirmed %ju of %ju bytes", (uintmax_t)received, (uintmax_t)sent);
    return print_rate((double)sent, began);
}
