/* CRC-32C with the SSE 4.2 instruction. Other processors use the google-crc32c package instead, except with musl, for
   which that package has no wheels. They use lookup tables. */
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#if defined(__linux__) && !defined(__GLIBC__) && !defined(__x86_64__)
#define KIEL_CRC_TABLES
#endif

#if defined(KIEL_CRC_TABLES)

/* kiel_crc_tables[n][octet] is the state after that byte and n zero bytes ("slicing by 8"). */
static uint32_t kiel_crc_tables[8][256];

static int kiel_crc32c_init(void) {
    for (uint32_t octet = 0; octet < 256; octet++) {
        uint32_t state = octet;
        for (int zeros = 0; zeros < 8; zeros++) {
            for (int bit = 0; bit < 8; bit++)
                state = state >> 1 ^ (state & 1 ? 0x82F63B78 : 0);
            kiel_crc_tables[zeros][octet] = state;
        }
    }
    return 1;
}

static uint32_t kiel_crc32c(uint32_t value, const uint8_t *data, size_t size) {
    uint32_t state = ~value;
    for (; size >= 8; size -= 8, data += 8)
        state = kiel_crc_tables[7][(state ^ data[0]) & 255] ^ kiel_crc_tables[6][(state >> 8 ^ data[1]) & 255] ^
                kiel_crc_tables[5][(state >> 16 ^ data[2]) & 255] ^ kiel_crc_tables[4][state >> 24 ^ data[3]] ^
                kiel_crc_tables[3][data[4]] ^ kiel_crc_tables[2][data[5]] ^ kiel_crc_tables[1][data[6]] ^
                kiel_crc_tables[0][data[7]];
    for (; size; size--)
        state = kiel_crc_tables[0][(state ^ *data++) & 255] ^ state >> 8;
    return ~state;
}

#elif defined(__x86_64__) && defined(__GNUC__)
#include <nmmintrin.h>

#define KIEL_SSE42 __attribute__((target("sse4.2")))

/* The instruction has a latency of three cycles, so three blocks of this size are checksummed concurrently. */
#define KIEL_CRC_BLOCK 1024

/* For each byte of a CRC state: its contribution to the state after one block of zeros. */
static uint32_t kiel_crc_shifts[4][256];

KIEL_SSE42 static inline uint64_t kiel_crc_word(uint64_t state, const uint8_t *data) {
    uint64_t word;
    memcpy(&word, data, sizeof word);
    return _mm_crc32_u64(state, word);
}

KIEL_SSE42 static uint32_t kiel_crc_zeros(uint64_t state) {
    for (int at = 0; at < KIEL_CRC_BLOCK; at += 8)
        state = _mm_crc32_u64(state, 0);
    return (uint32_t)state;
}

static inline uint32_t kiel_crc_shift(uint64_t state) {
    return kiel_crc_shifts[0][state & 255] ^ kiel_crc_shifts[1][state >> 8 & 255] ^
           kiel_crc_shifts[2][state >> 16 & 255] ^ kiel_crc_shifts[3][state >> 24 & 255];
}

/* Returns whether kiel_crc32c may be called. */
static int kiel_crc32c_init(void) {
    if (!__builtin_cpu_supports("sse4.2"))
        return 0;
    for (int place = 0; place < 4; place++)
        for (uint64_t octet = 0; octet < 256; octet++)
            kiel_crc_shifts[place][octet] = kiel_crc_zeros(octet << 8 * place);
    return 1;
}

KIEL_SSE42 static uint32_t kiel_crc32c(uint32_t value, const uint8_t *data, size_t size) {
    uint64_t state = ~value;
    for (; size >= 3 * KIEL_CRC_BLOCK; size -= 3 * KIEL_CRC_BLOCK, data += 3 * KIEL_CRC_BLOCK) {
        uint64_t second = 0, third = 0;
        for (int at = 0; at < KIEL_CRC_BLOCK; at += 8) {
            state = kiel_crc_word(state, data + at);
            second = kiel_crc_word(second, data + KIEL_CRC_BLOCK + at);
            third = kiel_crc_word(third, data + 2 * KIEL_CRC_BLOCK + at);
        }
        state = kiel_crc_shift(kiel_crc_shift(state) ^ second) ^ third;
    }
    for (; size >= 8; size -= 8, data += 8)
        state = kiel_crc_word(state, data);
    for (; size; size--)
        state = _mm_crc32_u8((uint32_t)state, *data++);
    return ~(uint32_t)state;
}

#else
#define kiel_crc32c_init() 0
#define kiel_crc32c(value, data, size) 0
#endif
