.. begin machine

Measured on 2026-12-26 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.7 (build not recorded); Kafka 4.4.0; 2 cores.

.. end machine

.. begin service-cpu

=====================================  ======  =========  ========  ==========================
\                                        kiel  kiel-pure  aiokafka  confluent-kafka (blocking)
=====================================  ======  =========  ========  ==========================
Consume batches                          4.11      25.75     12.46                        4.69
Consume single records                   5.32      43.74      9.41                        6.57
Run a handler per record                16.80      47.93                                  5.54
Produce bursts of 1,000                  8.57      18.99     22.20                        4.33
Produce from 50 tasks that each await   15.14      30.11     26.49
Produce and await one at a time        223.39     257.44    272.23                       62.82
Produce transactions of ten            155.43     170.88    186.61                       84.34
=====================================  ======  =========  ========  ==========================

.. end service-cpu

.. begin service-rate

=====================================  =======  =========  ========  ==========================
\                                         kiel  kiel-pure  aiokafka  confluent-kafka (blocking)
=====================================  =======  =========  ========  ==========================
Consume batches                        241,469     38,786    79,787                     249,246
Consume single records                 187,324     22,767   106,124                     183,286
Run a handler per record                59,354     20,835                               206,400
Produce bursts of 1,000                107,708     48,820    38,871                     215,228
Produce from 50 tasks that each await   51,118     24,967    31,743
Produce and await one at a time          2,958      2,516     2,584                       5,400
Produce transactions of ten              2,289      1,757       691                         845
=====================================  =======  =========  ========  ==========================

.. end service-rate

.. begin bulk

=====================================  =========  =========  ========  ==========================  ============
\                                           kiel  kiel-pure  aiokafka  confluent-kafka (blocking)  kafka-python
=====================================  =========  =========  ========  ==========================  ============
Consume                                5,346,346    761,795   544,094                   1,281,912       126,550
Consume 1 KiB values                     881,547              253,725                   1,127,534
Consume batches of one                 4,622,102     51,784   427,901                   1,036,716
Consume transactions of one            2,207,980              207,670                     754,082
Consume JSON                             891,645              199,508                     264,363
Consume gzip                           2,842,630                                          544,164
Consume snappy                         4,222,023                                        1,127,485
Consume lz4                            6,247,818                                        1,232,922
Consume zstd                           3,550,465                                        1,219,798
Consume over TLS                       4,623,454              603,676                   1,226,804
Consume over a 20 ms link              1,335,094              493,176                   1,110,041
Produce                                1,757,721    594,127   109,387                   1,013,545        31,006
Produce over TLS                       1,751,437              127,043                     907,542
Produce 1 kB values over a 20 ms link    102,091               33,351                      38,832
Produce transactions of 10,000           868,114              134,925                     455,460
=====================================  =========  =========  ========  ==========================  ============

.. end bulk

.. begin latency

=============================================  =====  =========  ========  =========================  ==========================
\                                               kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (blocking)
=============================================  =====  =========  ========  =========================  ==========================
Produce and await one at a time (p50)           0.33       0.38      0.38                                                   0.18
Produce and consume 200 records/s (p50)         1.20                 1.19                       1.04
Produce 500 records/s over a 20 ms link (p50)  24.62                31.73                                                  31.38
Consume in a web server (event-loop lag, p99)    3.2        6.1      88.9
Consume in a web server (HTTP response, p99)     7.6       10.2      79.6
=============================================  =====  =========  ========  =========================  ==========================

.. end latency

.. begin resources

===============================================  =========  =========  ========  =========================  ==========================  ============
\                                                     kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (blocking)  kafka-python
===============================================  =========  =========  ========  =========================  ==========================  ============
Import the client (ms)                                  85                   68                                                      8
Consume (peak MiB)                                      38         43        52                                                     89            65
Idle group member (CPU ms/s)                          2.40                 2.99                       1.41
1,000 handlers of 100 ms (records/s)                 9,204                                                                       9,876
1,000 handlers of 100 ms, Zipf keys (records/s)      1,001
Consume 10 partitions (records/s)                6,494,643
Consume 1,000 partitions (records/s)             1,918,880
Produce bursts, unsampled trace (CPU µs/record)      53.51
Produce bursts, sampled trace (CPU µs/record)        86.15
===============================================  =========  =========  ========  =========================  ==========================  ============

.. end resources

.. begin share_group

============================  ===================
\                                        measured
============================  ===================
limit 500: kiel                 572,193 records/s
limit 500: confluent-kafka      297,681 records/s
limit 2,000: kiel             1,481,686 records/s
limit 2,000: confluent-kafka    475,234 records/s
============================  ===================

.. end share_group

.. begin web_deployment

=================================================================  ================
\                                                                          measured
=================================================================  ================
2,000 per-user streams, 5,000 records/s: p99 latency                        12.9 ms
2,000 per-user streams, 5,000 records/s: server CPU                49.5 % of a core
200 broadcast streams (100 stalled), 1,000 records/s: p99 latency             47 ms
200 broadcast streams (100 stalled), 1,000 records/s: server CPU   62.9 % of a core
=================================================================  ================

.. end web_deployment
