Measured on 2026-12-23 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.7; Kafka 4.4.0; 2 cores.

Throughput (records per second)
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

======================================  =========  =========  ===============  =======================  ========  ============
\                                            kiel  kiel-pure  confluent-kafka  confluent-kafka-untuned  aiokafka  kafka-python
======================================  =========  =========  ===============  =======================  ========  ============
raw values, 6 partitions                3,984,341    533,327        1,399,972                  118,106   409,335        99,007
Record objects, 6 partitions            2,571,095    300,308        1,064,107                            432,272
raw values, 1 partition                 5,509,059    543,547        1,280,714                  215,923   445,747        97,811
raw values in a group, 6 partitions     6,053,772    543,486        1,504,413                   93,678   474,606        97,793
raw values in a group, 1 partition      5,164,421    543,502        1,091,325                            430,042        92,763
raw values of 1 KiB                       886,725    315,091          803,284                            211,075        63,690
raw values, batches of 16 KiB           3,908,301    572,268        1,280,253                            401,255        94,533
raw values of 1 KiB, batches of 16 KiB    488,064    246,481          248,172                            210,417        71,849
json.loads of each value                  171,679    130,013          171,249                            115,987        56,098
orjson.loads of each value                678,669    314,184          591,261                            262,742        82,992
raw values, gzip                        2,594,349    355,446          529,634                            408,152        95,693
raw values, snappy                      3,614,085    412,846          741,832                            388,247        93,157
raw values, lz4                         4,177,977    510,363        1,139,995                            476,187       102,361
raw values, zstd                        3,125,354    492,454        1,195,949                            450,925        94,916
producing in bulk                       1,228,651    384,380          814,476                             86,555        26,731
produce(), 1,000 in flight                164,184    143,692          137,123                             73,572        22,184
with a web server                       3,734,696    422,463                                             382,763
transactions of 1                             254        267              298                                 41
transactions of 100                        24,888     24,150           27,582                              4,588
transactions of 10,000                    526,351    260,760          316,445                             92,163
======================================  =========  =========  ===============  =======================  ========  ============

CPU time per record (µs)
~~~~~~~~~~~~~~~~~~~~~~~~

======================================  =======  =========  ===============  =======================  ========  ============
\                                          kiel  kiel-pure  confluent-kafka  confluent-kafka-untuned  aiokafka  kafka-python
======================================  =======  =========  ===============  =======================  ========  ============
raw values, 6 partitions                   0.18       1.88             1.02                     0.89      2.42         10.06
Record objects, 6 partitions               0.29       3.30             1.04                               2.25
raw values, 1 partition                    0.15       1.84             1.07                     0.90      2.15         10.14
raw values in a group, 6 partitions        0.15       1.84             0.92                     0.69      2.10         10.15
raw values in a group, 1 partition         0.18       1.84             1.31                               2.25         10.67
raw values of 1 KiB                        0.98       3.09             1.54                               4.56         15.33
raw values, batches of 16 KiB              0.25       1.75             1.12                               2.48         10.55
raw values of 1 KiB, batches of 16 KiB     1.99       4.04             1.46                               4.49         13.67
json.loads of each value                   5.83       7.69             6.33                               8.57         17.76
orjson.loads of each value                 1.47       3.18             2.04                               3.80         12.03
raw values, gzip                           0.39       2.81             2.72                               2.45         10.43
raw values, snappy                         0.27       2.42             2.05                               2.57         10.72
raw values, lz4                            0.24       1.96             1.11                               2.10          9.67
raw values, zstd                           0.28       2.03             1.40                               2.22         10.53
producing in bulk                          0.76       2.55             1.44                              11.53         38.45
produce(), 1,000 in flight                 6.00       6.91             3.27                              13.47         44.26
with a web server                          0.26       2.37                                                2.59
transactions of 1                       1305.90    1279.09           353.40                            1825.11
transactions of 100                       13.46      15.25             4.95                              27.59
transactions of 10,000                     1.00       3.12             1.81                              10.29
======================================  =======  =========  ===============  =======================  ========  ============

Startup time and peak memory
~~~~~~~~~~~~~~~~~~~~~~~~~~~~

========================  ==========  ================  ===========
raw values, 6 partitions  import, ms  first record, ms  memory, MiB
========================  ==========  ================  ===========
kiel                             133               211           42
kiel-pure                        113               198           54
confluent-kafka                    7               569           89
aiokafka                          47               125           42
kafka-python                     167               491           65
confluent-kafka-untuned            7               577           81
========================  ==========  ================  ===========

Single-record latency and CPU time
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

===================================  =======  =========  ===============  ========  ============  ===================  =======
\                                       kiel  kiel-pure  confluent-kafka  aiokafka  kafka-python  confluent-kafka-aio    floor
===================================  =======  =========  ===============  ========  ============  ===================  =======
sequential produce: p50 ms              0.27       0.29             0.17      0.35          0.93               100.90     0.16
sequential produce: CPU µs            216.95     235.29            72.33    295.39        955.89               981.76   111.35
100 concurrent senders: records/s     96,682     63,221                     62,852                              8,922  185,330
100 concurrent senders: CPU µs          8.92      13.31                      14.68                             102.19     4.27
end-to-end at 200 records/s: p50 ms     1.11       1.50                       1.25                               1.05     0.46
end-to-end at 200 records/s: CPU µs  1133.38    1462.61                    1208.06                             862.47   311.57
idle group member: CPU ms/s             2.81       2.94                       3.90                               1.33     0.90
===================================  =======  =========  ===============  ========  ============  ===================  =======

Concurrent processing
~~~~~~~~~~~~~~~~~~~~~

=====================================  =====  ===============  =========
\                                       kiel  confluent-kafka  bare-loop
=====================================  =====  ===============  =========
100 ms handlers: records/s             9,296            9,693      9,121
100 ms handlers, Zipf keys: records/s    990                       9,591
no-op handlers: CPU µs                 23.10            29.40      18.45
no-op handlers, Zipf keys: CPU µs      21.86                       15.86
=====================================  =====  ===============  =========

Event-loop lag and HTTP latency while consuming (ms)
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

=================  =======  =====  =====  ========  =====  =====
with a web server  lag p50    p99    max  HTTP p50    p99    max
=================  =======  =====  =====  ========  =====  =====
kiel                   0.8    3.0    6.2       2.6    6.5    8.1
kiel-pure              4.7    7.3    8.4      13.3   16.6   17.7
aiokafka               0.3  132.9  142.2       3.6  128.9  142.1
=================  =======  =====  =====  ========  =====  =====

Scaling with partitions, topics and batch size
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

========================  =========  =============
\                         records/s  CPU µs/record
========================  =========  =============
partitions: 1             4,600,959           0.21
partitions: 10            5,589,876           0.18
partitions: 100           4,215,623           0.21
partitions: 1000          1,993,818           0.32
topics: 1                 1,904,973           0.47
topics: 10                2,242,155           0.44
topics: 100               2,268,611           0.43
records per batch: 1         64,167          15.58
records per batch: 10       508,626           1.96
records per batch: 100    2,689,337           0.36
records per batch: 1000   6,208,137           0.16
records per batch: 10000  6,533,355           0.15
========================  =========  =============
