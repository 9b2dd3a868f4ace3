.. begin machine

Measured on 2026-12-26 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.7; Kafka 4.4.0; 2 cores.

.. end machine

.. begin service-cpu

=====================================  ======  =========  ===============  ========
\                                        kiel  kiel-pure  confluent-kafka  aiokafka
=====================================  ======  =========  ===============  ========
Consume batches                          6.49      24.45             4.00      7.60
Consume single records                  35.71     110.40             4.43     10.55
Run a handler per record                27.90      52.26             5.20
Produce bursts of 1,000                 11.07      24.57             5.90     26.53
Produce from 50 tasks that each await   30.08      40.70                      42.87
Produce and await one at a time        366.50     520.01           168.24    365.03
Produce transactions of ten            344.10     288.21           133.25    272.02
=====================================  ======  =========  ===============  ========

.. end service-cpu

.. begin service-rate

=====================================  =======  =========  ===============  ========
\                                         kiel  kiel-pure  confluent-kafka  aiokafka
=====================================  =======  =========  ===============  ========
Consume batches                        134,672     37,683          222,030   106,344
Consume single records                  17,847      3,818           81,949    62,001
Run a handler per record                18,995     13,100          142,083
Produce bursts of 1,000                 19,743     28,969           26,494    15,760
Produce from 50 tasks that each await   13,165     10,275                     10,286
Produce and await one at a time            753        416              488     1,083
Produce transactions of ten                224        578              217       195
=====================================  =======  =========  ===============  ========

.. end service-rate

.. begin bulk

=====================================  =========  =========  ===============  ========  ============
\                                           kiel  kiel-pure  confluent-kafka  aiokafka  kafka-python
=====================================  =========  =========  ===============  ========  ============
Consume                                4,603,687    583,572        1,182,384   461,310       107,159
Consume 1 KiB values                   1,009,605                     857,195   231,004
Consume batches of one                 4,290,040     44,698        1,303,869   351,028
Consume transactions of one            2,608,520                     803,011   155,681
Consume JSON                             596,293                     193,263   138,545
Consume gzip                           2,976,153                     588,727
Consume snappy                         4,617,061                   1,422,813
Consume lz4                            5,427,372                     974,444
Consume zstd                           3,751,340                     928,115
Consume over TLS                       3,595,888                   1,044,412   461,119
Consume over a 20 ms link              1,340,970                   1,289,518   404,279
Produce                                1,577,924    455,944        1,034,685    97,821        27,720
Produce over TLS                       1,499,323                     776,634    92,982
Produce 1 kB values over a 20 ms link    105,608                      41,646    37,438
Produce transactions of 10,000           889,470                     470,477   107,433
=====================================  =========  =========  ===============  ========  ============

.. end bulk

.. begin latency

=============================================  =====  =========  ===============  ========
\                                               kiel  kiel-pure  confluent-kafka  aiokafka
=============================================  =====  =========  ===============  ========
Produce and await one at a time (p50)           0.84       1.85             1.03      0.68
Produce and consume 200 records/s (p50)         0.76                        0.75      0.94
Produce 500 records/s over a 20 ms link (p50)  24.23                       31.37     31.30
Consume in a web server (event-loop lag, p99)    1.9        3.4                      106.1
Consume in a web server (HTTP response, p99)     4.0       10.2                      106.3
=============================================  =====  =========  ===============  ========

.. end latency

.. begin resources

===============================================  =========  =========  ===============  ========  ============
\                                                     kiel  kiel-pure  confluent-kafka  aiokafka  kafka-python
===============================================  =========  =========  ===============  ========  ============
Import the client (ms)                                  86                           6        82
Consume (peak MiB)                                      37         54               88        50            65
Idle group member (CPU ms/s)                          2.97                        1.31      3.22
1,000 handlers of 100 ms (records/s)                 9,108                       9,992
1,000 handlers of 100 ms, Zipf keys (records/s)      1,405
Consume 10 partitions (records/s)                7,673,636
Consume 1,000 partitions (records/s)             2,526,265
Produce bursts, unsampled trace (CPU µs/record)      45.63
Produce bursts, sampled trace (CPU µs/record)       125.22
===============================================  =========  =========  ===============  ========  ============

.. end resources

.. begin share_group

============================  =================
\                                      measured
============================  =================
limit 500: kiel               473,891 records/s
limit 500: confluent-kafka    271,975 records/s
limit 2,000: kiel             454,172 records/s
limit 2,000: confluent-kafka  308,587 records/s
============================  =================

.. end share_group

.. begin web_deployment

=================================================================  ================
\                                                                          measured
=================================================================  ================
2,000 per-user streams, 5,000 records/s: p99 latency                        47.8 ms
2,000 per-user streams, 5,000 records/s: server CPU                34.3 % of a core
200 broadcast streams (100 stalled), 1,000 records/s: p99 latency           65.4 ms
200 broadcast streams (100 stalled), 1,000 records/s: server CPU   41.3 % of a core
=================================================================  ================

.. end web_deployment
