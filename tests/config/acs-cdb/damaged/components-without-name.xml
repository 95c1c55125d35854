<?xml version="1.0" encoding="ISO-8859-1"?>
<Components>
  <_ Name="A" Container="X" Type="t"/>
  <_ Container="X" Type="t"/>
</Components>
