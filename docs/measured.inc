.. begin machine

Environment: compiled record codec; confluent-kafka 2.17.0, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.3, msgspec 0.23.0, fastavro 1.17.0, pydantic 2.14.4; Python 3.15.1 (GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 23, model 1).

.. end machine

.. begin consume-loop

======================================  ======  ========  ================
\                                         kiel  aiokafka             ratio
======================================  ======  ========  ================
GroupedConsumer (records/s)             98,000    53,000     1.8 (1.6–2.0)
ManagedConsumer (records/s)             96,000    53,000     1.8 (1.7–1.9)
consume_until_closed() (records/s)      91,000    53,000     1.7 (1.5–2.4)
GroupedConsumer (CPU µs/record)             10        19  0.55 (0.50–0.61)
ManagedConsumer (CPU µs/record)             10        19  0.56 (0.52–0.61)
consume_until_closed() (CPU µs/record)      11        19  0.58 (0.42–0.68)
======================================  ======  ========  ================

Measured on 2027-01-09 with kiel 0.22.0.

.. end consume-loop

.. begin live

=======================================================  ====  ========  ====================  =====  ================
\                                                        kiel  aiokafka  confluent (blocking)  floor             ratio
=======================================================  ====  ========  ====================  =====  ================
500 records/s (CPU µs/record)                             150       760                   170    370  0.84 (0.75–0.92)
500 records/s (p50 ms)                                     13       1.3                  0.80   0.97        16 (12–18)
500 records/s (p99 ms)                                     24       3.3                   2.5    2.3      9.5 (5.1–16)
5,000 records/s (CPU µs/record)                            23       110                    55     76  0.41 (0.40–0.48)
5,000 records/s (p50 ms)                                   15       2.6                   1.4    2.2       11 (8.1–15)
5,000 records/s (p99 ms)                                   28       8.9                   5.5    5.6     5.1 (4.1–7.6)
500 records/s, consume_until_closed() (CPU µs/record)     170       760                               0.22 (0.21–0.23)
500 records/s, consume_until_closed() (p50 ms)             13       1.1                                    12 (9.8–13)
500 records/s, consume_until_closed() (p99 ms)             24       3.2                                   7.3 (6.7–12)
5,000 records/s, consume_until_closed() (CPU µs/record)    28       120                               0.24 (0.22–0.26)
5,000 records/s, consume_until_closed() (p50 ms)           16       2.3                                  7.1 (6.7–8.3)
5,000 records/s, consume_until_closed() (p99 ms)           30       5.5                                  5.4 (5.0–7.1)
=======================================================  ====  ========  ====================  =====  ================

Measured on 2027-01-09 with kiel 0.21.0, on AMD EPYC, family 25, model 1.

.. end live

.. begin cluster

==============================================  =====  ========  ====================  ====================  =====================
\                                                kiel  aiokafka  aiokafka (min bytes)  confluent (blocking)                  ratio
==============================================  =====  ========  ====================  ====================  =====================
Three brokers, 10 records/s (CPU µs/record)     2,100     1,700                 9,000                   350          5.9 (3.9–6.1)
Three brokers, 10 records/s (p50 ms)              3.5       3.7                    17                   2.4          1.5 (1.1–1.5)
Three brokers, 200 records/s (CPU µs/record)    1,300     1,300                   690                   310          4.4 (3.9–4.8)
Three brokers, 200 records/s (p50 ms)             3.3       3.0                    18                   2.5        1.3 (1.008–1.6)
Three brokers, 500 records/s (CPU µs/record)      270       820                   270                   230    1.2 (0.96–1.2), tie
Three brokers, 500 records/s (p50 ms)              22        10                    21                   6.3          3.5 (2.9–8.7)
Three brokers, 500 records/s (p99 ms)              47        29                    42                    22          2.1 (1.2–4.3)
Three brokers, 2,000 records/s (CPU µs/record)     74       190                    75                    72  1.018 (0.78–1.2), tie
Three brokers, 2,000 records/s (p50 ms)            31        19                    29                    12          2.6 (1.9–3.4)
==============================================  =====  ========  ====================  ====================  =====================

Measured on 2027-01-09 with kiel 0.22.0.

.. end cluster

.. begin service-cpu

=====================================  ====  ===========  ========  ===================  ==================  ====================  ===================
\                                      kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (thread)  confluent (blocking)                ratio
=====================================  ====  ===========  ========  ===================  ==================  ====================  ===================
Consume batches [1]                      12           40        18                  9.6                                       9.2        1.3 (1.2–1.4)
Consume single records [1]               14                     26                  260                                       9.3        1.5 (1.2–1.6)
Run a handler per record                 21                     18                   16                                       6.4        3.2 (2.5–3.6)
Run 100 handlers that each await 1 ms    41                     37                   28                                            1.5 (0.97–2.0), tie
Produce bursts of 1,000                  15           32        30                   15                  59                   9.5        1.5 (1.2–2.6)
Produce from 50 tasks that each await    26                     44                                       63                           0.58 (0.34–0.78)
Produce and await one at a time         250                    320                  470                 210                   110        2.2 (1.8–3.0)
Produce transactions of ten             170                    250                  260                                       140  1.2 (0.88–1.6), tie
=====================================  ====  ===========  ========  ===================  ==================  ====================  ===================

Measured on 2027-01-09 with kiel 0.21.0, on AMD EPYC, family 25, model 1.

[1] Measured on 2027-01-09 with kiel 0.22.0.

.. end service-cpu

.. begin bulk

===============================================  =========  ===========  ========  ===================  ====================  ============  ===================
\                                                     kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (blocking)  kafka-python                ratio
===============================================  =========  ===========  ========  ===================  ====================  ============  ===================
Consume                                          2,100,000      380,000   390,000              550,000               610,000        90,000        3.4 (1.7–3.8)
Consume 1 KiB values                               520,000                                                           420,000                1.2 (0.50–2.3), tie
Consume batches of one                           2,200,000       65,000   180,000                                    570,000                3.9 (0.95–4.4), tie
Consume transactions of one                      1,700,000                                                           360,000                      4.6 (1.3–5.4)
Consume JSON, kiel's default against json.loads    620,000                110,000                                    130,000                      4.6 (3.8–5.0)
Consume JSON, all clients with msgspec             680,000                230,000                                    460,000                      1.5 (1.3–2.0)
Consume gzip                                     1,700,000                                                           540,000                      3.0 (2.4–3.6)
Consume snappy                                   3,100,000                                                           620,000                      5.0 (2.2–5.3)
Consume lz4                                      2,900,000                                                           660,000                      4.5 (2.5–6.9)
Consume zstd                                     2,300,000                                                           580,000                      4.0 (3.5–4.7)
Consume over TLS                                 1,000,000                                                           620,000                      1.6 (1.4–2.7)
Consume over a 20 ms link                          750,000                                                           630,000                      1.2 (1.1–1.7)
Produce                                            910,000      330,000    50,000                                    470,000        23,000        1.9 (1.4–2.4)
Produce over TLS                                   640,000                                                           430,000                      1.5 (1.2–2.4)
Produce 1 kB values over a 20 ms link               74,000                 28,000                                     30,000                      2.5 (2.1–2.9)
Produce transactions of 10,000                     390,000                                                           240,000                      1.6 (1.2–1.9)
===============================================  =========  ===========  ========  ===================  ====================  ============  ===================

Measured on 2027-01-09 with kiel 0.21.0, on AMD EPYC, family 25, model 1.

.. end bulk

.. begin latency

=============================================  ====  ========  ===================  ==================  ====================  =================
\                                              kiel  aiokafka  confluent (asyncio)  confluent (thread)  confluent (blocking)              ratio
=============================================  ====  ========  ===================  ==================  ====================  =================
Produce and await one at a time (p50)          0.36      0.46                 0.47                0.33                  0.21      1.7 (1.4–2.4)
Produce and consume 200 records/s (p50)         1.5       1.7                  1.4                                            1.043 (1.043–2.4)
Produce 500 records/s over a 20 ms link (p50)    26        34                                                             35   0.77 (0.74–0.79)
=============================================  ====  ========  ===================  ==================  ====================  =================

Measured on 2027-01-09 with kiel 0.21.0, on AMD EPYC, family 25, model 1.

.. end latency

.. begin lag

=============================================  ====  ===========  ========  ===================  ===================  ===================
\                                              kiel  kiel (pure)  aiokafka  aiokafka (yielding)  confluent (asyncio)                ratio
=============================================  ====  ===========  ========  ===================  ===================  ===================
Consume in a web server (event-loop lag, p99)   4.3          5.6       170                  6.7                  3.6  1.2 (0.95–3.2), tie
=============================================  ====  ===========  ========  ===================  ===================  ===================

Measured on 2027-01-10 with kiel 0.22.0.

.. end lag

.. begin resources

================================  ====  ===========  ========  ===================  ====================  ============  ====================
\                                 kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (blocking)  kafka-python                 ratio
================================  ====  ===========  ========  ===================  ====================  ============  ====================
Import the client (ms)              49                    150                                         18                       2.7 (2.5–2.7)
Consume (peak MiB) [1]              53           67        55                   92                    88            71  0.96 (0.92–1.1), tie
Idle group member (CPU ms/s) [2]   2.7                    3.4                  1.2                                             2.2 (2.0–2.3)
================================  ====  ===========  ========  ===================  ====================  ============  ====================

Measured on 2027-01-09 with kiel 0.22.0.

[1] Measured on 2027-01-09 with kiel 0.21.0, on AMD EPYC, family 25, model 1.

[2] Measured on 2027-01-10 with kiel 0.22.0.

.. end resources

.. begin scaling

===============================================  ===============================
\                                                                           kiel
===============================================  ===============================
1,000 handlers of 100 ms (records/s)                         9,700 (9,700–9,800)
1,000 handlers of 100 ms, Zipf keys (records/s)                1,200 (980–1,400)
Consume 10 partitions (records/s)                2,600,000 (2,300,000–3,100,000)
Consume 1,000 partitions (records/s)             1,600,000 (1,300,000–1,700,000)
Produce bursts, unsampled trace (CPU µs/record)                       29 (20–34)
Produce bursts, sampled trace (CPU µs/record)                       130 (83–130)
===============================================  ===============================

Measured on 2027-01-09 with kiel 0.21.0, on AMD EPYC, family 25, model 1.

.. end scaling

.. begin avro

============================  ====  =====================  ===================
\                             kiel  confluent serializers                ratio
============================  ====  =====================  ===================
Produce dicts (µs)              67                     63  1.1 (0.98–1.1), tie
Consume dicts (µs)              23                     40     0.57 (0.53–0.62)
Produce pydantic models (µs)    88                     82      1.1 (1.006–1.1)
Consume pydantic models (µs)    37                     59     0.62 (0.59–0.66)
============================  ====  =====================  ===================

Measured on 2027-01-09 with kiel 0.21.0, on AMD EPYC, family 25, model 1.

.. end avro

.. begin share_group

=====================================  =========  ===============  =====  =====================
\                                           kiel  confluent-kafka  floor                  ratio
=====================================  =========  ===============  =====  =====================
limit 10: throughput (records/s)           1,200              810                 1.4 (1.4–2.6)
limit 10: CPU time per record (µs)            97               53     66          1.8 (1.3–2.2)
limit 100: throughput (records/s)         85,000           14,000                 6.3 (4.6–7.8)
limit 100: CPU time per record (µs)          4.7              4.5    3.0  1.039 (0.82–1.2), tie
limit 500: throughput (records/s)        430,000          120,000                 3.4 (2.9–3.8)
limit 500: CPU time per record (µs)          1.2              1.8              0.68 (0.59–0.74)
limit 2,000: throughput (records/s)    1,300,000          300,000                 4.3 (3.3–4.8)
limit 2,000: CPU time per record (µs)       0.42              1.6              0.25 (0.24–0.31)
=====================================  =========  ===============  =====  =====================

Measured on 2027-01-09 with kiel 0.21.0, on AMD EPYC, family 25, model 1.

.. end share_group

.. begin browser_streams

========================================================  ====  ===============  ====================
\                                                         kiel  minimal handler                 ratio
========================================================  ====  ===============  ====================
SSE, 1,000 pages: CPU time (µs)                             41               47      0.87 (0.83–0.93)
SSE, 1,000 pages: p99 delay (ms)                            58               59  0.98 (0.82–1.2), tie
SSE, 5,000 pages: CPU time (µs)                             40               49      0.82 (0.64–0.90)
SSE, 5,000 pages: p99 delay (ms)                           230              270      0.84 (0.42–0.92)
WebSocket, 1,000 pages: CPU time (µs)                       45               60      0.74 (0.63–0.79)
WebSocket, 1,000 pages: p99 delay (ms)                      70              100      0.69 (0.46–0.95)
WebSocket, 5,000 pages: CPU time (µs)                       42               77      0.55 (0.54–0.71)
WebSocket, 5,000 pages: p99 delay (ms)                     250              590      0.42 (0.42–0.68)
SSE, 1,000 resuming pages: longest live delay (ms)         410              440  0.94 (0.61–1.5), tie
SSE, 1,000 new pages: longest live delay (ms)              570              430   1.3 (0.70–1.6), tie
WebSocket, 1,000 resuming pages: longest live delay (ms)   560              640  0.87 (0.77–1.3), tie
WebSocket, 1,000 new pages: longest live delay (ms)        540              610  0.89 (0.78–1.4), tie
========================================================  ====  ===============  ====================

Measured on 2027-01-09 with kiel 0.21.0, on AMD EPYC, family 25, model 1.

.. end browser_streams

.. begin broker_faults

==============================================  ============  ========  ===============  ===============  ================
\                                                       kiel  aiokafka  confluent-kafka  leader election             ratio
==============================================  ============  ========  ===============  ===============  ================
Dead host, longest wait (s)                               30        80               62                   0.49 (0.49–0.49)
Dead host with fast_failover, longest wait (s)  9.3 (8.3–10)                                         8.5
Slow broker, longest wait (s)                             12       6.0               27                      1.9 (1.9–2.0)
Slow broker, median wait (s)                             4.9       4.5               18                      1.1 (1.1–1.1)
==============================================  ============  ========  ===============  ===============  ================

Measured on 2027-01-09 with kiel 0.22.0.

.. end broker_faults

.. begin outage_recovery

=====================================  =====  ========  ===============  =====================
\                                       kiel  aiokafka  confluent-kafka                  ratio
=====================================  =====  ========  ===============  =====================
Awaited produce, 100 requests/s (s)    0.067     0.074            0.088      0.91 (0.85–0.995)
Produce and flush, 100 requests/s (s)   0.14      0.14             0.18  1.037 (0.84–1.3), tie
Awaited produce, 500 requests/s (s)     0.19      0.92             0.24       0.77 (0.61–0.85)
Produce and flush, 500 requests/s (s)    3.2       4.2              5.8       0.75 (0.23–0.84)
=====================================  =====  ========  ===============  =====================

Measured on 2027-01-09 with kiel 0.21.0, on AMD EPYC, family 25, model 1.

.. end outage_recovery

.. begin shop

=========================================  ====  ========  =====================
\                                          kiel  aiokafka                  ratio
=========================================  ====  ========  =====================
CPU time per order, 30 orders/s (ms)        5.3       4.5          1.2 (1.1–1.2)
Order to invoice (p50), 30 orders/s (ms)    7.4       6.3          1.2 (1.1–1.2)
CPU time per order, 100 orders/s (ms)       4.1       3.7          1.1 (1.1–1.1)
Order to invoice (p50), 100 orders/s (ms)   5.5       4.9          1.1 (1.1–1.1)
CPU time per order at saturation (ms)      0.93      0.91  1.017 (0.71–1.1), tie
Catch-up, 100 orders/s (s)                 0.37      0.34    1.1 (0.85–1.3), tie
=========================================  ====  ========  =====================

Measured on 2027-01-09 with kiel 0.21.0.dev0, fastavro 1.16.0, on AMD EPYC, family 25, model 1.

.. end shop

.. begin summary

**kiel is faster**

- Backlog in a web server, p99 event-loop lag (ms): kiel 4.3; aiokafka 170
- ``consume()`` loop over a backlog, CPU time (µs/record): kiel 10; aiokafka 19
- Bulk consuming (records/s): kiel 2,100,000; aiokafka 390,000; confluent (asyncio) 550,000; confluent (blocking) 610,000; kafka-python 90,000
- Bulk producing (records/s): kiel 910,000; aiokafka 50,000; confluent (blocking) 470,000; kafka-python 23,000
- Backlog with keys and headers, CPU time (µs/record): kiel 12; aiokafka 18
- Live traffic on three brokers at 2,000 records/s, CPU time (µs/record): kiel 74; aiokafka 190
- ``consume_until_closed()``, the recommended loop, at 5,000 records/s, CPU time (µs/record): kiel 28; aiokafka 120
- Awaiting each ``produce()``, CPU time (µs/record): kiel 250; aiokafka 320; confluent (asyncio) 470

**kiel ties**

- Backlog in a web server, p99 event-loop lag (ms): kiel 4.3; aiokafka (yielding) 6.7; confluent (asyncio) 3.6
- Live traffic on three brokers at 2,000 records/s, CPU time (µs/record): kiel 74; confluent (blocking) 72
- ``process()``, CPU time (µs/record): kiel 21; aiokafka 18; confluent (asyncio) 16

**kiel is slower**

- Backlog with keys and headers, CPU time (µs/record): kiel 12; confluent (asyncio) 9.6; confluent (blocking) 9.2
- Live traffic on three brokers at 10 records/s, CPU time (µs/record): kiel 2,100; aiokafka 1,700; confluent (blocking) 350
- Live traffic on three brokers at 200 records/s, CPU time (µs/record): kiel 1,300; aiokafka 1,300; confluent (blocking) 310
- Live traffic on three brokers at 2,000 records/s, median latency (ms): kiel 31; aiokafka 19; confluent (blocking) 12
- ``consume_until_closed()`` at 5,000 records/s, median latency (ms): kiel 16; aiokafka 2.3
- ``process()``, CPU time (µs/record): kiel 21; confluent (blocking) 6.4
- Awaiting each ``produce()``, CPU time (µs/record): kiel 250; confluent (thread) 210; confluent (blocking) 110
- The shop at 30 orders/s, CPU time (ms/order): kiel 5.3; aiokafka 4.5

.. end summary
