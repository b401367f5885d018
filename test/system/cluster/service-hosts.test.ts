/** The DHCP, MTU and QoS suite on three hosts. */
import test from 'ava'
import { testServices } from '../../lab/service-suite.ts'
import { openSpread } from '../../lab/spread.ts'

testServices(test, { datapath: 'ebpf', open: () => openSpread('ebpf'), meters: true })
