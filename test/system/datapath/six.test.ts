import test from 'ava'
import { Engine } from '../../lab/engine.ts'
import { testSix } from '../../lab/suites/six-suite.ts'

testSix(test, { datapath: 'ebpf', open: () => Engine.open() })
