/** The IPv6 suite on three hosts. */
import test from 'ava'
import { testSix } from '../../lab/six-suite.ts'
import { openSpread } from '../../lab/spread.ts'

testSix(test, { datapath: 'ebpf', open: () => openSpread('ebpf') })
