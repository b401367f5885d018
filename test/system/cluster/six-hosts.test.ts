/** The IPv6 suite on three hosts. */
import test from 'ava'
import { openSpread } from '../../lab/hosts/spread.ts'
import { testSix } from '../../lab/suites/six-suite.ts'

testSix(test, { datapath: 'ebpf', open: () => openSpread('ebpf') })
