.. begin machine

Environment: compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

.. end machine

.. begin tuning

===============================  =====================  ======================  =============  ================
\                                ``fetch_interval_ms``                   ratio  ``min_bytes``             ratio
===============================  =====================  ======================  =============  ================
500 records/s (CPU µs/record)                      230        0.24 (0.23–0.27)            120  0.13 (0.13–0.15)
5,000 records/s (CPU µs/record)                     36        0.30 (0.28–0.37)             30  0.25 (0.23–0.38)
500 records/s (p50 ms)                              13            7.5 (5.0–11)             29        17 (11–24)
5,000 records/s (p50 ms)                            17           3.3 (2.4–4.2)             19     3.7 (3.2–4.7)
500 records/s (p99 ms)                                                                     55      8.9 (1.2–15)
5,000 records/s (p99 ms)                            31           2.2 (1.6–3.1)             35     2.4 (1.7–3.4)
Idle group member (CPU ms/s)                       3.0  0.98 (0.90–1.039), tie             14     4.7 (4.5–5.5)
===============================  =====================  ======================  =============  ================

Measured on 2027-01-03 with kiel 0.16.0.

.. end tuning

.. begin consume-loop

======================================  =======  ========  ================
\                                          kiel  aiokafka             ratio
======================================  =======  ========  ================
GroupedConsumer (records/s)             100,000    60,000     1.7 (1.5–1.9)
ManagedConsumer (records/s)             110,000    64,000     1.7 (1.2–3.1)
consume_until_closed() (records/s)       93,000    60,000     1.6 (1.2–1.8)
GroupedConsumer (CPU µs/record)             9.6        17  0.58 (0.52–0.68)
ManagedConsumer (CPU µs/record)             9.1        16  0.58 (0.32–0.80)
consume_until_closed() (CPU µs/record)       11        17  0.64 (0.55–0.84)
======================================  =======  ========  ================

Measured on 2027-01-02 with kiel 0.16.0.

.. end consume-loop

.. begin live

=======================================================  ====  ========  ====================  =====  =====================
\                                                        kiel  aiokafka  confluent (blocking)  floor                  ratio
=======================================================  ====  ========  ====================  =====  =====================
500 records/s (CPU µs/record)                             960     1,100                   190    450          5.0 (4.0–5.4)
5,000 records/s (CPU µs/record)                           120       120                    51     75          2.3 (1.7–2.5)
500 records/s, consume_until_closed() (CPU µs/record)     840       830                               1.004 (0.98–1.1), tie
5,000 records/s, consume_until_closed() (CPU µs/record)   110       100                                       1.1 (1.1–1.2)
500 records/s (p50 ms)                                    1.8       1.8                   1.1    1.1          1.6 (1.3–1.8)
5,000 records/s (p50 ms)                                  5.2       4.3                   2.7    3.8          1.9 (1.5–2.9)
500 records/s, consume_until_closed() (p50 ms)            2.7       1.8                                       1.4 (1.1–2.6)
5,000 records/s, consume_until_closed() (p50 ms)          7.1       4.4                                1.6 (0.995–1.6), tie
5,000 records/s, consume_until_closed() (p99 ms)           17       9.5                                       1.8 (1.3–1.8)
=======================================================  ====  ========  ====================  =====  =====================

Measured on 2027-01-03 with kiel 0.16.0.

.. end live

.. begin service-cpu

=====================================  ====  ===========  ========  ===================  ==================  ====================  ===================
\                                      kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (thread)  confluent (blocking)                ratio
=====================================  ====  ===========  ========  ===================  ==================  ====================  ===================
Consume batches                          10           38        15                   12                                       9.4  1.1 (0.72–1.6), tie
Consume single records                   16                     20                  310                                       9.7        1.6 (1.5–1.9)
Run a handler per record                 35                     28                   22                                       9.1        3.8 (2.9–4.2)
Run 100 handlers that each await 1 ms    57                     38                   38                                                  1.5 (1.3–1.6)
Produce bursts of 1,000                  13           29        30                   19                  54                   6.1        2.1 (1.8–2.1)
Produce from 50 tasks that each await    21                     43                                       53                           0.48 (0.47–0.54)
Produce and await one at a time         310                    440                  570                 210                   120        2.7 (2.4–3.2)
Produce transactions of ten             220                    300                  300                                       130        1.7 (1.5–1.8)
=====================================  ====  ===========  ========  ===================  ==================  ====================  ===================

Measured on 2027-01-03 with kiel 0.16.0.

.. end service-cpu

.. begin bulk

=====================================  =========  ===========  ========  ===================  ====================  ============  ===================
\                                           kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (blocking)  kafka-python                ratio
=====================================  =========  ===========  ========  ===================  ====================  ============  ===================
Consume                                3,100,000      400,000   410,000              500,000               680,000        81,000        4.6 (4.0–4.9)
Consume 1 KiB values                     450,000                                                           390,000                1.1 (0.60–1.9), tie
Consume batches of one                 2,000,000       80,000   250,000                                    540,000                      3.6 (2.7–4.2)
Consume transactions of one            1,200,000                                                           340,000                      3.6 (3.5–4.6)
Consume JSON                             300,000                110,000                                    160,000                      1.8 (1.5–2.5)
Consume gzip                           1,300,000                                                           320,000                      4.1 (3.7–5.0)
Consume snappy                         2,900,000                                                           650,000                      4.4 (3.9–4.6)
Consume lz4                            2,400,000                                                           590,000                      4.0 (3.8–4.9)
Consume zstd                           2,500,000                                                           660,000                      3.8 (2.5–3.8)
Consume over TLS                       1,800,000                                                           730,000                      2.4 (2.3–3.0)
Consume over a 20 ms link              1,100,000                                                           600,000                      1.9 (1.4–2.0)
Produce                                1,000,000      420,000    66,000                                    650,000        29,000        1.6 (1.1–1.9)
Produce over TLS                         850,000                                                           520,000                1.6 (0.90–2.7), tie
Produce 1 kB values over a 20 ms link    100,000                 30,000                                     36,000                      2.8 (2.5–2.8)
Produce transactions of 10,000           600,000                                                           380,000                      1.6 (1.2–2.4)
=====================================  =========  ===========  ========  ===================  ====================  ============  ===================

Measured on 2027-01-03 with kiel 0.16.0.

.. end bulk

.. begin latency

=============================================  ====  ========  ===================  ==================  ====================  ================
\                                              kiel  aiokafka  confluent (asyncio)  confluent (thread)  confluent (blocking)             ratio
=============================================  ====  ========  ===================  ==================  ====================  ================
Produce and await one at a time (p50)          0.46      0.61                 0.60                0.35                  0.23     2.0 (1.7–2.6)
Produce and consume 200 records/s (p50)         1.1       1.3                 0.91                                               1.2 (1.2–1.3)
Produce 500 records/s over a 20 ms link (p50)    25        32                                                             32  0.77 (0.76–0.80)
=============================================  ====  ========  ===================  ==================  ====================  ================

Measured on 2027-01-03 with kiel 0.16.0.

.. end latency

.. begin lag

=============================================  ====  ===========  ========  ===================  ===================  ================
\                                              kiel  kiel (pure)  aiokafka  aiokafka (yielding)  confluent (asyncio)             ratio
=============================================  ====  ===========  ========  ===================  ===================  ================
Consume in a web server (event-loop lag, p99)   4.4          5.8       180                   16                  7.0  0.63 (0.40–0.72)
Consume in a web server (HTTP response, p99)    6.7           12       190                   23                   15  0.46 (0.26–0.75)
=============================================  ====  ===========  ========  ===================  ===================  ================

Measured on 2027-01-03 with kiel 0.16.0.

.. end lag

.. begin resources

============================  ====  ===========  ========  ===================  ====================  ============  ================
\                             kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (blocking)  kafka-python             ratio
============================  ====  ===========  ========  ===================  ====================  ============  ================
Import the client (ms)         150                     90                                        8.7                      17 (16–19)
Consume (peak MiB)              43           57        46                   91                    87            66  0.93 (0.82–0.94)
Idle group member (CPU ms/s)   3.1                    3.7                  1.5                                         2.0 (2.0–2.2)
============================  ====  ===========  ========  ===================  ====================  ============  ================

Measured on 2027-01-03 with kiel 0.16.0.

.. end resources

.. begin scaling

===============================================  ===============================
\                                                                           kiel
===============================================  ===============================
1,000 handlers of 100 ms (records/s)                         9,600 (9,100–9,600)
1,000 handlers of 100 ms, Zipf keys (records/s)              1,300 (1,200–1,400)
Consume 10 partitions (records/s)                4,800,000 (3,400,000–5,300,000)
Consume 1,000 partitions (records/s)             1,700,000 (1,400,000–2,000,000)
Produce bursts, unsampled trace (CPU µs/record)                       27 (18–32)
Produce bursts, sampled trace (CPU µs/record)                       120 (95–160)
===============================================  ===============================

Measured on 2027-01-03 with kiel 0.16.0.

.. end scaling

.. begin offset_records

=====================================================================  ====  ============  ==========
\                                                                      kiel  5 s interval       ratio
=====================================================================  ====  ============  ==========
Offset records, consuming 500 records/s from 6 partitions (records/s)    60           1.2  50 (49–50)
=====================================================================  ====  ============  ==========

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

.. end offset_records

.. begin avro

============================  ====  =====================  ====================
\                             kiel  confluent serializers                 ratio
============================  ====  =====================  ====================
Produce dicts (µs)              29                     29  0.98 (0.76–1.1), tie
Consume dicts (µs)              11                     32      0.34 (0.31–0.50)
Produce pydantic models (µs)    43                     34   1.3 (0.95–1.5), tie
Consume pydantic models (µs)    19                     43      0.45 (0.39–0.49)
============================  ====  =====================  ====================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

.. end avro

.. begin share_group

=====================================  =========  ===============  =====  ================
\                                           kiel  confluent-kafka  floor             ratio
=====================================  =========  ===============  =====  ================
limit 10: throughput (records/s)           3,300            1,500            2.2 (1.8–2.4)
limit 10: CPU time per record (µs)            64               37     38     1.7 (1.4–2.1)
limit 100: throughput (records/s)        110,000           17,000            6.2 (5.9–6.6)
limit 100: CPU time per record (µs)          3.4              4.6    1.9  0.75 (0.72–0.88)
limit 500: throughput (records/s)        510,000          150,000            3.3 (2.8–4.1)
limit 500: CPU time per record (µs)         0.92              1.5         0.60 (0.48–0.67)
limit 2,000: throughput (records/s)    1,300,000          360,000            3.5 (2.8–4.2)
limit 2,000: CPU time per record (µs)       0.39              1.3         0.31 (0.25–0.36)
=====================================  =========  ===============  =====  ================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

.. end share_group

.. begin browser_streams

========================================================  ====  ===============  =====================
\                                                         kiel  minimal handler                  ratio
========================================================  ====  ===============  =====================
SSE, 1,000 pages: CPU time (µs)                             35               41   0.86 (0.69–1.1), tie
SSE, 1,000 pages: p99 delay (ms)                            43               47       0.90 (0.31–0.99)
SSE, 5,000 pages: CPU time (µs)                             33               50       0.66 (0.61–0.87)
SSE, 5,000 pages: p99 delay (ms)                           170              380       0.45 (0.40–0.85)
WebSocket, 1,000 pages: CPU time (µs)                       34               51       0.66 (0.54–0.81)
WebSocket, 1,000 pages: p99 delay (ms)                      44              120       0.37 (0.28–0.95)
WebSocket, 5,000 pages: CPU time (µs)                       32               85       0.38 (0.29–0.45)
WebSocket, 5,000 pages: p99 delay (ms)                     200              610       0.33 (0.22–0.34)
SSE, 1,000 resuming pages: longest live delay (ms)         390              330        1.2 (1.024–1.5)
SSE, 1,000 new pages: longest live delay (ms)              360              260        1.4 (1.013–1.7)
WebSocket, 1,000 resuming pages: longest live delay (ms)   430              410  1.047 (0.77–1.3), tie
WebSocket, 1,000 new pages: longest live delay (ms)        500              550   0.91 (0.70–1.2), tie
========================================================  ====  ===============  =====================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

.. end browser_streams

.. begin broker_faults

==============================================  ====  ========  ===============  ===============  =====
\                                               kiel  aiokafka  confluent-kafka  leader election  ratio
==============================================  ====  ========  ===============  ===============  =====
Dead host, longest wait (s)                       30        40               61                    0.75
Dead host with fast_failover, longest wait (s)   8.6                                         8.1
Slow broker, longest wait (s)                     12       5.9               27                     2.0
Slow broker, median wait (s)                     4.8       4.5               18                     1.1
==============================================  ====  ========  ===============  ===============  =====

Measured on 2027-01-02 with kiel 0.16.0. Fewer than 5 runs were recorded, so this is an estimate.

.. end broker_faults

.. begin outage_recovery

=====================================  =====  ========  ===============  ====================
\                                       kiel  aiokafka  confluent-kafka                 ratio
=====================================  =====  ========  ===============  ====================
Awaited produce, 100 requests/s (s)     0.12      0.14             0.19      0.86 (0.86–0.98)
Produce and flush, 100 requests/s (s)  0.097      0.12             0.13  0.80 (0.73–1.3), tie
Awaited produce, 500 requests/s (s)     0.16      0.86             0.15   1.1 (0.84–1.1), tie
Produce and flush, 500 requests/s (s)   0.89       2.0              1.8  0.49 (0.49–1.1), tie
=====================================  =====  ========  ===============  ====================

Measured on 2027-01-02 with kiel 0.15.0. Fewer than 5 runs were recorded, so this is an estimate.

.. end outage_recovery

.. begin python27

=============================================  =====  ============  ==========  ====================
\                                               kiel  kafka-python  kiel 0.9.3                 ratio
=============================================  =====  ============  ==========  ====================
Kafka 0.9, snappy, batches of 1 (µs)              78                       110  0.74 (0.64–1.1), tie
Kafka 0.9, snappy, batches of 100 (µs)            52                        79      0.67 (0.50–0.90)
Kafka 0.9, snappy, live at 100 records/s (µs)  3,500                     2,200         1.6 (1.4–1.8)
Kafka 4.4.0, batches of 1 (µs)                    77            72               1.1 (0.61–1.4), tie
Kafka 4.4.0, batches of 100 (µs)                  36            57              0.62 (0.59–1.4), tie
Kafka 4.4.0, live at 100 records/s (µs)        2,900         2,500                     1.2 (1.1–1.2)
=============================================  =====  ============  ==========  ====================

Measured on 2027-01-01 with kiel 0.14.0, fastavro 1.15.0. The clients ran on Python 2.7.18 (no PGO), with tornado 5.1.1, kazoo 2.9.0, python-snappy 0.6.0, crc32c 2.2.post0, kafka-python 2.0.6.

.. end python27

.. begin shop

===========================================  =============  ========  ======================
\                                                     kiel  aiokafka                   ratio
===========================================  =============  ========  ======================
CPU time per order, 30 orders/s (ms)                   9.1       7.9           1.2 (1.1–1.2)
Order to invoice (p50), 30 orders/s (ms)                12        10           1.2 (1.1–1.2)
CPU time per order, 100 orders/s (ms)                  5.4       5.0           1.1 (1.1–1.1)
Order to invoice (p50), 100 orders/s (ms)               34        33       1.029 (1.029–1.1)
Highest arrival rate (orders/s) [1]                    430       430   1.000 (0.88–1.1), tie
Catch-up, 100 orders/s (s) [1]                        0.64      0.65  0.98 (0.98–1.000), tie
Catch-up on Python 2.7, 50 orders/s (s) [1]  1.1 (1.1–1.2)
===========================================  =============  ========  ======================

Measured on 2027-01-02 with kiel 0.15.0.

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end shop
