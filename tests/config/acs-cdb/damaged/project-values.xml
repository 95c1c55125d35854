<AcsCommandCenterProject>
  <scriptBase>10</scriptBase>
  <containers>
    <container><type>py</type></container>
    <container><name>X</name><type>python</type><heapSizeMB>2 GB</heapSizeMB></container>
  </containers>
</AcsCommandCenterProject>
